"""Builds the HTML report of a scale: one file with verdicts, figures, tables, runs, and the origin of all results.

If other scales have results, these are shown beside those of the page's own scale.
"""

from __future__ import annotations

import base64
import hashlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import pandas as pd
from PIL import Image

from unlocked._utils import paths
from unlocked._utils.units import human_bytes, human_time, plural
from unlocked.analysis import claims
from unlocked.items.context import counted, data_titles
from unlocked.items.frames import Frames
from unlocked.items.output import DOTS, SCREEN, write_text
from unlocked.items.table import NONE, OURS, PUBLISHED, Table
from unlocked.papers import PAPERS
from unlocked.planning import config
from unlocked.planning.plan import CLAIMS, Item, Plan
from unlocked.report import _full_size, docs, gallery, html_images
from unlocked.report.docs_blocks import count_parts
from unlocked.report.sources import SHIPPED, Sources, origin_of, show
from unlocked.settings import flatten

MEDIA = {".png": "image/png", ".pdf": "application/pdf", ".csv": "text/csv;charset=utf-8", ".tex": "application/x-tex"}
TEMPLATES = config.ROOT / "workflow" / "report"
OVERVIEW_WIDTH = 830  # CSS pixels
NAMED = ("paper", "scale", "seed")  # settings that are shown elsewhere on the page
TOOK: dict[str, tuple[str, Callable[[float], str]]] = {  # columns of the list of runs: source and format
    "Gradients": ("counts.gradients", "{:.0f}".format),
    "Time": ("wall_seconds", "{:.1f} s".format),
    "Memory": ("memory_mb", lambda megabytes: human_bytes(megabytes * 2**20)),
}


def list_facts(sources: Sources, built: list[bool]) -> dict[str, str]:
    """Return the facts at the top of the page, such as scale, seeds, data and number of runs."""
    plan = sources.plan
    runs = sources.runs.runs
    origin = origin_of(runs)
    known = runs if origin else sources.frames.runs
    number = counted(known, len(plan.default_runs), origin)
    if unfinished := sources.catalogue.unfinished:
        number += f"; {len(unfinished)} unfinished"
    seconds = known["wall_seconds"].sum() if len(known) else 0
    return {
        "Scale": f"{plan.scale.name}: {plan.scale.about}",
        "Seeds": ", ".join(map(str, plan.scale.seeds)),
        "Built": f"{sum(built)} of {len(built)} figures and tables",
        "Items": count_numbered(plan.items.values()),
        "Runs": f"{number}; total run time {human_time(seconds)}",
        "Changes": " ".join(plan.overrides) or "none",
        "Data": data_titles(runs[sources.runs.column("data.name").notna()]) or NONE,
    }


def count_numbered(items: Iterable[Item]) -> str:
    """Return a sentence on how many of the figures and tables are the papers' own."""
    numbered = [bool(item.config.label) for item in items if item.paper != CLAIMS]
    return f"{sum(numbered)} figures and tables are the papers' own; {numbered.count(False)} go beyond the papers."


def tabulate_provenance(frames: Frames) -> dict[str, pd.DataFrame]:
    """Return tables of commits, versions, machines and data sets with their numbers of runs; none without runs."""
    if frames.runs.empty:
        return {}
    column = frames.column
    changed = column("dirty").map({True: " (with local changes)", False: ""})
    machines = column("hardware").map(describe_machine)
    data = {"Data set": column("data.name").fillna("none"), "Source": column("data_source")}
    tables = {
        "Code": {"Commit": column("commit").fillna("unknown") + changed},
        "Versions": {"Packages": column("versions").map(format_pairs)},
        "Machine": {"Hardware": machines, "Device": column("runtime.device"), "Threads per run": column("threads")},
        "Data": {**data, "SHA-256": column("data_checksum")},
    }
    return {
        title: pd.DataFrame(columns).groupby(list(columns), sort=False).size().reset_index(name="Runs")
        for title, columns in tables.items()
    }


def describe_machine(machine: Mapping[str, Any]) -> str:
    """Describe a machine, e.g. `Analytical Engine (cores 2, generation first, platform Linux)`."""
    more = format_pairs(machine)
    return (machine.get("processor") or "unknown processor") + (f" ({more})" if more else "")


def format_pairs(values: Mapping[str, Any]) -> str:
    """Format values as a list, e.g. `python 3.11.2, torch 2.14.1`, without the key `processor`."""
    return ", ".join(f"{key} {value}" for key, value in values.items() if key != "processor")


def list_of_runs(paper: str, sources: Sources) -> pd.DataFrame:
    """Return a table of a paper's runs, whether they are planned or only known from results.

    It shows how each run ended, what it cost, and the figures and tables that use it.
    """
    plan = sources.plan
    known = sources.runs
    unfinished = {name: f"unfinished: {progress}" for name, progress in sources.catalogue.unfinished.items()}
    listed = (*plan.default_runs, *unfinished)
    planned = pd.Index([name for name in listed if plan.possible_runs[name].paper == paper], dtype=object)
    names = planned.append(known.runs.index[known.column("paper") == paper]).unique()
    runs = Frames(known.runs.reindex(names), known.history)
    took = {
        title: runs.column(key).map(form, na_action="ignore").astype(object).fillna(NONE)
        for title, (key, form) in TOOK.items()
    }
    origin = runs.column("origin").fillna("").str.removesuffix(" with this version")
    status = (
        runs.column("status").astype(object).fillna(unfinished).fillna("not trained") + ", " + origin
    ).str.removesuffix(", ")
    readers = [
        plan.items_of(name)
        if name in plan.runs
        else [item for item in known.runs.at[name, "items"] if item in plan.items]
        for name in names
    ]
    return pd.DataFrame({"Run": names, "Status": status, **took, "Items": readers})


def groups_of_runs(paper: str, sources: Sources, groups: Mapping[str, str]) -> dict[str, Any]:
    """Return the list of runs with their settings, grouped so that runs in a group differ only in the seed.

    `groups` maps the names of planned runs to the names of their groups.
    """
    table = list_of_runs(paper, sources)
    (usual, different) = settings_of(paper, sources.plan, groups)
    found = table.groupby(table["Run"].map(lambda run: groups.get(run, run)), sort=False)
    items = found["Items"].agg(lambda all_: list(dict.fromkeys(name for names in all_ for name in names)))
    own = [
        {"name": name, "settings": different.get(str(name), ""), "items": items[name], "runs": rows}
        for name, rows in found
    ]
    return {"count": len(table), "usual": usual, "groups": own}


def settings_of(paper: str, plan: Plan, groups: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Return the usual settings of a paper's runs, and for each group of runs the settings that differ from these.

    The usual value of a setting is the one that most groups have.
    """
    own = {
        groups[name]: {key: format_value(value) for key, value in flatten(run.identity()).items() if key not in NAMED}
        for name, run in plan.runs.items()
        if run.paper == paper
    }
    counts = Counter(pair for settings in own.values() for pair in settings.items())
    usual = dict(pair for pair, _ in reversed(counts.most_common()))  # the most common value comes last and wins
    different = {name: dict(settings.items() - usual.items()) for name, settings in own.items()}
    return format_settings(usual), {name: format_settings(settings) for name, settings in different.items()}


def format_settings(settings: Mapping[str, str]) -> str:
    """Format settings as a list, e.g. `model.name mlp; optim.lr 0.01`."""
    return "; ".join(f"{key} {value}" for key, value in sorted(settings.items()))


def format_value(value: Any) -> str:
    """Format the value of a setting."""
    return "none" if value is None else f"{value:g}" if isinstance(value, float) else str(value)


def format_ranges(numbers: Iterable[int]) -> str:
    """Format whole numbers as ranges, e.g. `0–4, 7`."""
    found: list[list[int]] = []
    for number in sorted(set(numbers)):
        if found and number == found[-1][1] + 1:
            found[-1][1] = number
        else:
            found.append([number, number])
    return ", ".join(f"{first}–{last}" if last > first else str(first) for first, last in found)


def verdict_rows(scales: Mapping[str, Sources]) -> list[dict[str, Any]]:
    """Return a row per claim, with its parts at each scale and the part that decided the verdict there.

    A scale that has run nothing for a claim is left out if another scale has.
    """
    read = {scale: claims.by_claim(claims.read(own.verdicts)) for scale, own in scales.items()}
    judged = {scale: {parts[0]["id"]: parts for parts in own} for scale, own in read.items()}
    claimed = dict.fromkeys(name for own in judged.values() for name in own)
    rows = []
    for name in claimed:
        every = {scale: own[name] for scale, own in judged.items() if name in own}
        ran = {scale: own for scale, own in every.items() if {part["verdict"] for part in own} != {claims.NOT_RUN}}
        by_scale = ran or every
        parts = next(iter(by_scale.values()))
        first = parts[0]
        decided = {scale: claims.describe_so_far(own) for scale, own in by_scale.items()}
        wanted = {scale: scales[scale].plan.claims.get(name) for scale in by_scale}
        row = {
            "id": name,
            "claim": claims.statement(first),
            "paper": first["paper"],
            "published": first["kind"] == "published",
            "judged": list(every),
            "scales": by_scale,
            "decided": decided,
            "caveats": {scale: claims.caveats(own) for scale, own in by_scale.items()},
            "printed": claims.deciding_in_the_paper(parts),
            "printed_parts": [part for part in parts if part["printed_verdict"]],
            "seeds": {scale: seeds_of(claim.runs, scales[scale]) for scale, claim in wanted.items() if claim},
        }
        rows.append(row)
    return rows


def _count_verdicts(rows: Iterable[Mapping[str, Any]], scale: str) -> str:
    """Return how the claims in `verdict_rows` fare at a scale, e.g. `3 claims: 2 supported, 1 not run`."""
    not_run = [{"claim_verdict": claims.NOT_RUN}]
    judged = [row["scales"].get(scale, not_run) for row in rows if scale in row["judged"]]
    return _format_counts(parts[0]["claim_verdict"] for parts in judged)


def _format_counts(verdicts: Iterable[str]) -> str:
    counts = Counter(filter(None, verdicts))
    listed = ", ".join(f"{count} {word}" for word, count in counts.most_common())
    return f"{plural(counts.total(), 'claim')}: {listed}" if counts else ""


def _group_claims(matrix: list[dict[str, Any]], scales: Iterable[str]) -> list[dict[str, Any]]:
    """Return the papers' claims and the others as two groups, each with its counts of verdicts."""
    groups = []
    for published, title in ((True, "The papers' claims"), (False, "Other claims: ours, and another paper's")):
        rows = [row for row in matrix if row["published"] == published]
        theirs = _format_counts(row["printed"]["claim_printed_verdict"] for row in rows) if published else ""
        counts = {"By the papers' own numbers": theirs}
        counts |= {f"At the {scale} scale": _count_verdicts(rows, scale) for scale in scales}
        groups += [{"title": title, "rows": rows, "counts": counts}] * bool(rows)
    return groups


def _split_items(items: list[dict[str, Any]], planned: list[Item]) -> dict[str, list[dict[str, Any]]]:
    """Return a paper's items by heading: its own tables and figures in the order of their numbers, then ours."""
    by_name = {item["own"]["name"]: item for item in items}
    numbered = [by_name[item.name] for item in gallery.sort_numbered(planned)]
    return {
        "The paper's tables and figures": numbered,
        "Beyond the paper": [item for item in items if not item["label"]],
    }


def _describe_opening(scales: Mapping[str, Sources], sources: Sources) -> dict[str, Any]:
    """Return what the page opens with: data, setting and a picture.

    They are those of the page's scale or, if it has no figure yet, of a scale that has.
    """
    choices = [sources, *sorted(scales.values(), key=lambda own: own.plan.scale.name != gallery.MANUAL_SCALE)]
    own, picture = next(((own, found) for own in choices if (found := _find_picture(own))), (sources, None))
    runs = own.runs.runs[own.runs.column("data.name").notna()]
    settings = {paper.short: own.plan.scale.about_paper(key) for key, paper in PAPERS.items()}
    facts = {"Data": data_titles(runs) or NONE, **settings}
    return {"scale": own.plan.scale.name, "origin": origin_of(own.runs.runs), "facts": facts, "picture": picture}


def _find_picture(sources: Sources) -> dict[str, Any] | None:
    """Return the README's picture for its results, else a built figure, preferably one of agreement with a paper."""
    is_readme = sources.plan.scale.name in (gallery.MANUAL_SCALE, "paper") and origin_of(sources.runs.runs) == SHIPPED
    if is_readme and (path := paths.current_path(docs.PICTURE)).is_file():
        title = "The first steps of forward gradients, from the shipped runs at the paper scale (CIFAR-10, full width)"
        return {"path": path, "width": OVERVIEW_WIDTH, "title": title}
    figures = (item for paper in PAPERS for item in sources.items(paper) if item.config.kind == "figure")
    for item in sorted(figures, key=lambda item: not item.config.cells_of):
        if (shown := show(item, sources))["picture"]:
            return {**shown["picture"], "title": f"{PAPERS[item.paper].short}. {shown['title']}"}
    return None


def _describe_full_size() -> dict[str, Any] | None:
    """Return the shipped run at the paper's own setting, whatever the page's scale is."""
    if not (full := _full_size.load_full_size()):
        return None
    with Image.open(path := paths.current_path(_full_size.PICTURE)) as image:
        picture = {"path": path, "width": image.width * SCREEN // DOTS}
    return {"title": _full_size.TITLE, "text": full.describe(), "picture": picture}


def seeds_of(names: Iterable[str], sources: Sources) -> str:
    """Return the seeds of those of the named runs that have results, e.g. `0–4`."""
    known = sources.runs.runs
    return format_ranges(known.loc[known.index.isin(list(names)), "seed"].astype(int)) if len(known) else ""


def format_effect(part: Mapping[str, Any]) -> str:
    """Format an effect with its unit, e.g. `ratio 0.458 [0.415, 0.506]` or `−2.46 [−2.73, −2.19] percentage points`."""
    interval = str(part["interval"])
    unit = part["unit"]
    if interval == NONE:
        return interval
    return f"{interval} {unit}" if unit == "percentage points" else f"{unit} {interval}"


def _format_published(part: Mapping[str, Any]) -> str:
    """Format the effect in the paper's own numbers with its unit, or name the figure if it prints none."""
    effect, comma, pairs = part["printed"].partition(", ")
    return format_effect({**part, "interval": effect}) + comma + pairs if effect else str(part["printed_note"])


def _shorten_headers(table: Table) -> list[str]:
    """Return a table's headers; a published column that follows ours for the same cells is just `published`."""
    twins = {name.removesuffix(OURS) + PUBLISHED: k + 1 for k, name in enumerate(table.columns)}
    return ["published" if twins.get(name) == k else name for k, name in enumerate(table.columns)]


def links_of_claims(sources: Sources) -> dict[str, dict[str, list[str]]]:
    """Return, for each claim, the names of its runs and of the figures and tables that show them."""
    plan = sources.plan
    return {
        name: {
            "runs": list(claim.runs),
            "items": list(
                dict.fromkeys(item.name for run in claim.runs for item in plan.wanted_by[run] if item.paper != CLAIMS)
            ),
        }
        for name, claim in plan.claims.items()
    }


def data_uri(path: Path) -> str:
    """Return the content of a file as a `data:` URI."""
    return f"data:{MEDIA[path.suffix]};base64,{base64.b64encode(path.read_bytes()).decode()}"


def render(sources: Sources) -> str:
    """Return the HTML page. It contains all that it shows and loads nothing; its only script filters what is shown."""
    from jinja2 import Environment, FileSystemLoader, StrictUndefined

    scales = {own.plan.scale.name: own for own in sources.beside()}
    scale = sources.plan.scale.name
    shown = {group: [columns_of(item, scales, sources) for item in sources.items(group)] for group in (*PAPERS, CLAIMS)}
    matrix = verdict_rows(scales)
    script = (TEMPLATES / "page.js").read_text()
    options: dict[str, Any] = {"autoescape": True, "trim_blocks": True, "lstrip_blocks": True}
    environment = Environment(loader=FileSystemLoader(TEMPLATES), undefined=StrictUndefined, **options)
    filters = (count_parts, data_uri, human_bytes, format_effect, html_images.preview, html_images.tiles, plural)
    groups = {name: run.group for name, run in sources.plan.runs.items()}
    environment.filters |= {f.__name__: f for f in filters} | {"group": lambda name: groups.get(name, name)}
    environment.filters |= {"published": _format_published, "headers": _shorten_headers}
    return environment.get_template("page.html.j2").render(
        papers=PAPERS,
        scale=scale,
        scales=list(scales),
        overview=list_facts(sources, [item["own"]["built"] for group in shown.values() for item in group]),
        opening=_describe_opening(scales, sources),
        full_size=_describe_full_size(),
        matrix=matrix,
        claims=_group_claims(matrix, scales),
        sections={paper: _split_items(shown[paper], sources.items(paper)) for paper in PAPERS},
        links=links_of_claims(sources),
        shown=shown,  # figures and tables, by paper and for the claims
        titles={item["own"]["name"]: item["own"]["title"] for group in shown.values() for item in group},
        provenance=tabulate_provenance(sources.runs),
        runs={paper: groups_of_runs(paper, sources, groups) for paper in PAPERS},
        build_all=sources.command("all"),
        script=script,
        script_hash=base64.b64encode(hashlib.sha256(script.encode()).digest()).decode(),
    )


def columns_of(item: Item, scales: Mapping[str, Sources], sources: Sources) -> dict[str, Any]:
    """Return a figure or table at the page's own scale, and side by side at all scales where it has been built."""
    columns = {scale: show(there.plan.items[item.name], there) for scale, there in scales.items()}
    built = [shown for shown in columns.values() if shown["built"]]
    claimed = [name for name, claim in sources.plan.claims.items() if not set(claim.runs).isdisjoint(item.runs)]
    seen = next(filter(None, (shown["picture"] for shown in built)), None)
    own = columns[sources.plan.scale.name]
    return {"own": own, "label": item.config.label, "columns": built, "picture": seen, "claims": claimed}


def write(sources: Sources, out: Path) -> Path:
    return write_text(out, render(sources))
