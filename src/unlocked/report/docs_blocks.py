"""Writes the passages of README and manual that quote shipped results. `docs` puts them between their markers.

Each function in `WRITERS` receives the shipped scales and the further words of its marker. Means come from the table of
runs or from built tables, and verdicts from the table of verdicts; nothing is judged here.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked._utils.units import plural
from unlocked.analysis import claims
from unlocked.analysis.printed import NOT_SUPPORTED, SUPPORTED
from unlocked.analysis.statistics import Evidence
from unlocked.items.agreement import correlate_ranks, list_orderings
from unlocked.items.context import data_titles
from unlocked.items.table import NONE
from unlocked.papers import PAPERS
from unlocked.planning.config import CONFIGS, read_yaml
from unlocked.planning.plan import Plan
from unlocked.planning.shipped_files import PARTIAL, read_packed_ids
from unlocked.report import _check_report, _full_size, _ring, costs, headline
from unlocked.report.gallery import FROM_MANUAL, MANUAL_SCALE, link_item
from unlocked.report.headline import Comparison
from unlocked.report.markdown import format_table
from unlocked.report.sources import Sources

Scales = Mapping[str, Sources]  # the shipped results, by scale
Part = dict[str, Any]  # of a claim, from `claims.by_claim`
DATA = {MANUAL_SCALE: "CIFAR-10", "reduced": "Fashion-MNIST"}  # the shipped scales, with their main data sets
TOPICS = {  # the papers' claims as short sentences, the most important first
    "A7": "A²CiD² is more accurate than the asynchronous baseline on large rings",
    "A2": "A²CiD² trains as well as the baseline does if that communicates twice as often",
    "A5": "An epoch is faster than with all-reduce",
    "A11": "Gossip on the complete graph is more accurate than all-reduce",
    "A13": "Neighbours are paired about equally often",
    "A14": "It needs no more messages than accelerated synchronous methods",
    "A12": "More workers raise the loss",
    "B1": "Local guesses beat random ones",
    "B4": "Backpropagation is still better",
    "B8": "Guessing the gradient of weights beats guessing that of activations",
    "B13": "Guesses are only weakly aligned with the true gradient",
    "B9": "Eight blocks beat sixteen",
    "B5": "Guesses from untrained nets beat random ones",
    "B14": "Width helps local guesses and harms random ones",
    "B10": "With random guesses, deeper blocks are worse",
    "B11": "The next block's loss is the worst target",
    "B12": "All guesses of a batch together beat a single one",
}
UNTRAINED = ("A5", "A13", "A14")  # claims that a time model, a schedule or a formula decides
COMPUTED = "only computed or simulated"
_RULES: dict[str, tuple[str, Callable[[pd.DataFrame], pd.Series]]] = {  # by paper: a score for cells without training
    "acid": ("fewer workers are better", lambda cells: -cells["workers"]),
    "forward_gradient": (
        "backpropagation > local > NTK and random",
        lambda cells: cells["guess"].map({"global": 2, "local": 1}).fillna(0),
    ),
}
IN_PART = "no verdict yet, but holds where run"
OUTCOMES = {  # what the README calls the verdict on a claim that was judged
    SUPPORTED: "reproduced",
    NOT_SUPPORTED: "not reproduced",
    claims.NO_DIFFERENCE: "not reproduced",
    claims.INCONCLUSIVE: "inconclusive",
}
OPEN = claims.NOT_RUN


def read_claims(sources: Sources) -> dict[str, list[Part]]:
    return {parts[0]["id"]: parts for parts in claims.by_claim(claims.read(sources.verdicts))}


def name_outcome(parts: list[Part]) -> str:
    """Return the README's words for the verdict on a claim."""
    if parts[0]["claim_verdict"] == claims.FEW_SEEDS:
        return claims.FEW_SEEDS
    judged = {part["verdict"] for part in parts if not part["limit"]} & {*OUTCOMES}
    return OUTCOMES.get(parts[0]["claim_verdict"], IN_PART if judged == {SUPPORTED} else OPEN)


def name_claim(name: str, sources: Sources) -> str:
    """Return a claim in a few words, with a note if only a perceptron was trained for it."""
    planned = sources.plan.claims.get(name)
    nets = {run.get("model.name") for run in planned.runs.values()} if planned else set()
    topic = TOPICS.get(name, f"claim {name}")
    return topic + " (MLP)" * (nets == {"mlp"} and name not in UNTRAINED)


def _stress_refusal(outcome: str) -> str:
    return f"**{outcome}**" if outcome == OUTCOMES[NOT_SUPPORTED] else outcome


def _write_outcomes(scales: Scales) -> str:
    """Return the README's table: the papers' claims in a few words, with the verdict on each data set."""
    judged = {scale: read_claims(scales[scale]) for scale in DATA}
    setups = {
        "the same with the authors' gradients": _ring.gather_evidence(scales[MANUAL_SCALE], "acid_stored_gradients"),
        "small images": _gather_small_images(),
    }
    rows = []
    for key, paper in PAPERS.items():
        rows.append([f"**{paper.short}**", *[""] * len(DATA)])
        for name in (name for name in TOPICS if judged[MANUAL_SCALE][name][0]["paper"] == key):
            row = [TOPICS[name]]
            for scale in DATA:
                outcome = name_outcome(judged[scale][name])
                outcome = COMPUTED if name in UNTRAINED and outcome == OUTCOMES[SUPPORTED] else outcome
                net = name_claim(name, scales[scale]).removeprefix(TOPICS[name])
                row.append(_stress_refusal(outcome) + net)
            if name in _ring.CLAIMS:
                row[1] += " (scale model)"
                for setup, evidence in setups.items():
                    parts = _ring.judge_deciding_parts(scales[MANUAL_SCALE].plan.claims[name], evidence)
                    row[1] += f"<br>{_stress_refusal(name_outcome(parts))} ({setup})"
            rows.append(row)
    return format_table(["claim", *(f"on {title}" for title in DATA.values())], rows)


def _describe_ours(sources: Sources, found: Iterable[Comparison]) -> str:
    """Describe data, width and length of the runs, for the heading of a table."""
    runs = [run for one in found for run in one.runs]
    if not runs:
        return claims.NOT_RUN
    return f"{data_titles(sources.runs.runs.loc[[run.id for run in runs]])}, {headline.describe_setting(runs)}"


def _describe_theirs(paper: str) -> str:
    return f"full width, {read_yaml(CONFIGS / paper / 'training.yaml')['optim']['epochs']} epochs"


def _tabulate_acid(sources: Sources) -> str:
    """Return our accuracies on the ring beside the paper's."""
    found = {workers: headline.compare_acid(sources, workers) for workers in headline.WORKERS}
    shown = [one for own in found.values() for one in own.values() if one.runs]
    header = ["test accuracy (%)"]
    rows = [[label] for label in headline.ACID_METHODS]
    for workers, own in found.items():
        header += [f"{workers} workers, ours", "*published*"]
        for row, one in zip(rows, own.values(), strict=True):
            row += [one.ours, one.published]
    setting = f"ResNet-18, ring of simulated workers. Ours: {_describe_ours(sources, shown)}{_count_seeds(shown)}"
    return f"{setting}. Published: {_describe_theirs('acid')}.\n\n{format_table(header, rows)}"


def _tabulate_forward(sources: Sources) -> str:
    """Return our accuracies in 8 blocks beside the paper's."""
    found = [(label, one) for label, one in headline.compare_forward(sources) if one.runs]
    shown = [one for _, one in found]
    guided = [run for one in shown for run in one.runs if run.get("guess") == "local"]
    is_narrow = any((run.get("model.auxiliary_width") or run.get("model.width")) < 1 for run in guided)
    heads = (", narrow auxiliary nets" if is_narrow else ", auxiliary nets of the paper's size") * bool(guided)
    setting = f"ResNet-18 in 8 blocks. Ours: {_describe_ours(sources, shown)}{heads}{_count_seeds(shown)}"
    rows = [(label, one.ours, one.published) for label, one in found]
    table = format_table(["test accuracy (%)", "ours", "*published*"], rows)
    return f"{setting}. Published: {_describe_theirs('forward_gradient')}.\n\n{table}"


def _count_seeds(found: Iterable[Comparison]) -> str:
    counts = sorted({len(one.runs) for one in found})
    if counts in ([], [1]):
        return ", one seed" * bool(counts)
    return f", {' or '.join(str(count) for count in counts if count > 1)} seeds" + " (without ±: one)" * (1 in counts)


def write_accuracies(scales: Scales, paper: str) -> str:
    """Return a paper's main accuracies beside the published ones."""
    return {"acid": _tabulate_acid, "forward_gradient": _tabulate_forward}[paper](scales[MANUAL_SCALE])


@functools.cache
def _read_partial(scale: str) -> Sources:
    return Sources(Plan(scale), Path(os.devnull), PARTIAL)


@functools.cache
def _gather_small_images() -> Evidence:
    return _ring.gather_evidence(_read_partial("paper"), "acid_small_images")


def _write_narrow_ring(_: Scales) -> str:
    """Return the shipped runs of the ring at the scale `paper`, beside the published accuracies."""
    sources = _read_partial("paper")
    rows = []
    for label, one in headline.compare_narrow_ring(sources).items():
        runs = sources.shipped_table.loc[[run.id for run in one.runs]]
        more = [f"{runs['train_loss'].mean():.3f}", f"{runs['wall_seconds'].sum() / 3600:.1f}"]
        rows.append([label, one.ours, one.published, *(more if one.runs else [NONE, NONE])])
    return format_table(["64 workers", "test accuracy (%)", "*published*", "training loss", "core-hours"], rows)


def _write_ring_setups(scales: Scales) -> str:
    """Return the claims on the large ring, judged by the scale model and by the paper's recipe on small images."""
    setups = {
        "scale model": _ring.gather_evidence(scales[MANUAL_SCALE], "acid_figure_1"),
        "scale model with `stored`": _ring.gather_evidence(scales[MANUAL_SCALE], "acid_stored_gradients"),
        "small images": _gather_small_images(),
    }
    return _ring.tabulate_setups(scales[MANUAL_SCALE].plan.claims, setups)


def _write_full_size(_: Scales) -> str:
    full = _full_size.load_full_size()
    return full.describe() if full else claims.NOT_RUN


def _count_run(cells: pd.DataFrame) -> str:
    return f"{(cells['runs'] + cells['diverged'] > 0).sum()} of {len(cells)}"


def _write_coverage(scales: Scales) -> str:
    """Return a sentence on how many of the published accuracies have a shipped run at the manual's scale."""
    cells = pd.concat(scales[MANUAL_SCALE].table(f"{paper}/agreement.csv") for paper in PAPERS)
    return f"We ship runs with smaller nets than the papers' for {_count_run(cells)} published accuracies."


def _rate_agreement(cells: pd.DataFrame) -> list[str]:
    """Return the rank correlation of the column `ours`, and how many clear orderings it has; a tie counts half."""
    rho = correlate_ranks(cells)
    leads = [lead for _, lead in list_orderings(cells)]
    right = sum((lead > 0) + (lead == 0) / 2 for lead in leads)
    return [NONE if pd.isna(rho) else f"{rho:.2f}".replace("-", "−"), f"{right:g} of {len(leads)}"]


def write_agreement(scales: Scales) -> str:
    """Return how many of each paper's accuracies were run and how well they agree, beside a rule without training."""
    sources = scales[MANUAL_SCALE]
    rows = []
    for key, paper in PAPERS.items():
        link = link_item(sources.plan.item(f"{key}_agreement"), sources)
        cells = sources.table(f"{key}/agreement.csv")
        rule, score = _RULES[key]
        rows.append([f"[{paper.short}]({link}.png), our runs", _count_run(cells), *_rate_agreement(cells)])
        rows.append([f'the rule "{rule}"', "the same", *_rate_agreement(cells.assign(ours=score(cells)))])
    return format_table(["ranked by", "cells", "rank correlation", "clear orderings right"], rows)


def _tabulate_parts(parts: Iterable[Part]) -> str:
    header = ["claim", "measured", "claimed", "effect [95 % interval]", "seeds", "verdict on the part"]
    rows = []
    for part in parts:
        name = f"{part['id']} {claims.KINDS[part['kind']]}".strip()
        effect = [part["claimed"], part["interval"], str(part["n"] or NONE), part["verdict"]]
        theirs = claims.format_printed_verdict(part)
        rows.append([name, claims.label_part(part).removeprefix("· "), *effect, theirs and f"*{theirs}*"])
    return format_table([*header, "*published*"], rows)


def write_parts(scales: Scales, scale: str) -> str:
    """Return all parts of all claims that were run at a scale."""
    parts = [part for own in read_claims(scales[scale]).values() for part in own if part["verdict"] != claims.NOT_RUN]
    folder = f"{FROM_MANUAL}/{scale}/claims"
    links = f"[All parts, with their conditions]({folder}/verdicts.md); [a figure of the effects]({folder}/effects.png)"
    return f"The parts that were run. {links}.\n\n{_tabulate_parts(parts)}"


def count_parts(parts: list[Part]) -> str:
    """Return how many parts have a verdict if their claim has none, e.g. `1 of 3 parts judged`; else an empty text."""
    deciding = [part["verdict"] for part in parts if not part["limit"]]
    judged = sum(verdict in OUTCOMES for verdict in deciding)
    return f"{judged} of {len(deciding)} parts judged" if judged and parts[0]["claim_verdict"] not in OUTCOMES else ""


def _format_verdict(parts: list[Part]) -> str:
    """Return a claim's verdict, followed by remarks on its parts and its caveats."""
    if not parts:
        return NONE
    remarks = [count_parts(parts), *(f"{part['caveat']}: {part['verdict']}" for part in claims.caveats(parts))]
    return "<br>".join([parts[0]["claim_verdict"], *(f"<sub>{remark}</sub>" for remark in remarks if remark)])


def write_claims(scales: Scales, kind: str) -> str:
    """Return a table for each paper with the verdicts on its `published` claims, or on the `others`."""
    judged = {scale: read_claims(scales[scale]) for scale in DATA}
    known = {name: parts[0] for own in judged.values() for name, parts in own.items()}
    is_published = kind == "published"
    tables = []
    for key, paper in PAPERS.items():
        narrow = ", narrow auxiliary nets" * (key == "forward_gradient")
        header = [paper.short, *["*by its own numbers*"] * is_published, DATA[MANUAL_SCALE], DATA["reduced"] + narrow]
        rows = [
            [
                f"**{name}** {claims.statement(first)}",
                *[f"*{first['claim_printed_verdict']}*"] * is_published,
                *(_format_verdict(own.get(name, [])) for own in judged.values()),
            ]
            for name, first in known.items()
            if first["paper"] == key and (first["kind"] == "published") == is_published
        ]
        tables.append(format_table(header, rows))
    return "\n\n".join(tables)


def write_costs(scales: Scales, scale: str) -> str:
    """Return the run time of the runs that a shipped scale trains, in total and by what is trained."""
    kinds = costs.by_kind(scales[scale])
    rows = [(kind, str(count), f"{median:.0f}", f"{hours:.1f}") for kind, count, median, hours in kinds.itertuples()]
    total = f"{plural(kinds['runs'].sum(), 'run')}, {kinds['core-hours'].sum():.1f} core-hours."
    return f"{total}\n\n{format_table([kinds.index.name, *kinds], rows)}"


def write_histories(scales: Scales, scale: str) -> str:
    """Return the targets of a scale for which the histories of all runs are shipped."""
    sources = scales[scale]
    known = set().union(*map(read_packed_ids, sources.catalogue.list_packs()))
    lines = ["| target | |", "|---|---|"]
    for paper in PAPERS:
        names = [f"`{item.id}`" for item in sources.items(paper) if item.runs and known.issuperset(item.runs)]
        lines.append(f"| `{paper}_…` | {', '.join(names)} |")
    return "\n".join(lines)


WRITERS: dict[str, Callable[..., str]] = {  # by the first word of the marker
    "coverage": _write_coverage,
    "full_size": _write_full_size,
    "outcomes": _write_outcomes,
    "distances": lambda _: _check_report.tabulate_distances(),
    "readings": lambda _: _check_report.tabulate_readings(),
    "rejections": lambda _: _check_report.tabulate_rejections(),
    "accuracies": write_accuracies,
    "narrow_ring": _write_narrow_ring,
    "ring_setups": _write_ring_setups,
    "agreement": write_agreement,
    "parts": write_parts,
    "claims": write_claims,
    "costs": write_costs,
    "histories": write_histories,
}
