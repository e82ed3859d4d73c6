"""Tables that earlier releases generated for their README and manual."""

from __future__ import annotations

import functools
import hashlib
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pandas as pd

from unlocked._utils.units import plural
from unlocked.analysis import claims
from unlocked.errors import DataError
from unlocked.papers.acid.items.comparisons import EARLIER
from unlocked.papers.acid.items.methods import named
from unlocked.papers.forward_gradient.items import tables
from unlocked.planning.plan import Plan
from unlocked.report import costs
from unlocked.report.markdown import format_table as markdown
from unlocked.report.runs_table import group
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.record import Record, to_frames


def key_numbers(sources: Sources) -> str:
    """Return the README's table of the papers' claims, with verdicts by the papers' own numbers and by both scales."""
    scales = [claims.by_claim(claims.read(own.verdicts)) for own in (photographs(), sources)]
    there, here = ({parts[0]["id"]: parts for parts in judged} for judged in scales)
    rows = [
        (f"{name}: {parts[0]['claim']}", f"*{parts[0]['claim_printed_verdict']}*", _sum_up(there[name]), _sum_up(parts))
        for name, parts in here.items()
        if parts[0]["kind"] == "published"
    ]
    table = markdown(["the papers' claims", "*by their own numbers*", "CIFAR-10", "Fashion-MNIST"], rows)
    return f"{table}\n\n{MEANS}"


def finding(part: Mapping[str, Any]) -> str:
    """Return a part's verdict and effect, or an empty string if it was not run."""
    return "" if part["verdict"] == claims.NOT_RUN else f"{part['verdict']}: {part['interval']}"


def _sum_up(parts: list[dict[str, Any]]) -> str:
    """Return a claim's verdict, followed by those of its caveats."""
    decided = claims.describe_so_far(parts)
    caveats = (f"{part['caveat']}: {part['verdict']}" for part in claims.caveats(parts))
    return "; ".join([decided["claim_verdict"] + " so far" * decided.get("in_part", False), *caveats])


def accuracies(sources: Sources) -> str:
    """Return two small tables with test accuracies, one for each paper's methods: means and deviations over seeds."""
    small = by_method(photographs())
    large = by_method(photographs(), "acid_larger_setting")
    ring = [(label, *(over_seeds(runs[label]["test_accuracy"]) for runs in (small, large))) for label in small]
    header = ["test accuracy (%), ring of 16 workers", "CIFAR-10", IMAGENET]
    return "\n\n".join([markdown(header, ring), in_blocks(sources)])


def in_blocks(sources: Sources) -> str:
    """Return accuracies of forward gradients on both data sets, with estimates in the activities and in the weights."""
    photos = to_frames(finished(photographs(), IN_8_BLOCKS))
    table = sources.table(GUESSES_OF)
    rows = []
    # In the weights, use only the estimates with one coefficient per tensor, not those with one per sample.
    usual = table["space"].ne("weight") | table["averaged"].eq(True)
    for label, chosen in IN_BLOCKS.items():
        there = [
            photos.select(**chosen, space=space).column("test_accuracy") for space in (["activity", None], "weight")
        ]
        own = table[(table[list(chosen)] == pd.Series(chosen)).all(axis=1) & usual].set_index("space")
        cells = [spread(own.loc[space], "test_accuracy") for space in ("activity", "weight") if space in own.index]
        rows.append([label, *map(over_seeds, there), *(cells or [spread(own.iloc[0], "test_accuracy"), ""])])
    spaces = [f"{data}, {space}" for data in ("CIFAR-10", "Fashion-MNIST") for space in ("activities", "weights")]
    return markdown(["8 blocks", *spaces], rows)


def with_own_rates(sources: Sources) -> str:
    """Return test accuracies on the largest ring, with each method at its own learning rate."""
    ring = sources.table(WITH_OWN_RATES)
    workers = ring["workers"].max()
    largest = ring[ring["workers"] == workers].set_index("row").rename(index=EARLIER)
    rows = [(label, spread(largest.loc[named(*method)], "average")) for label, method in ON_THE_RING.items()]
    return markdown([f"ResNet-18, ring of {workers} workers", "test accuracy (%)"], rows)


def spread(row: pd.Series, name: str) -> str:
    """Format a mean and its deviation in percent, e.g. `76.0 ± 0.4`."""
    return f"{100 * row[name]:.1f} ± {100 * row[f'{name}_deviation']:.1f}"


def full_table(sources: Sources) -> str:
    """Return the table of all parts of all claims, with sources and conditions."""
    return claims.as_table(claims.read(sources.verdicts)).markdown()


def cost_table(sources: Sources) -> str:
    """Return the cost of all figures and tables whose runs were shipped, without using local run records."""
    sources = Sources(sources.plan, Path(os.devnull), sources.figures)
    return f"{cost_by_kind(sources)}\n\n{costs.as_markdown(costs.of_runs(sources).dropna())}"


def cost_by_kind(sources: Sources) -> str:
    """Return the run time of all shipped runs, in total and by what was trained."""
    runs = sources.runs.runs
    told = f"{plural(len(runs), 'run')}, {runs['wall_seconds'].sum() / 3600:.1f} hours of run time on one core each."
    return f"{told}\n\n{costs.by_kind(sources).to_markdown(floatfmt=('', '.0f', '.0f', '.1f'))}"


@functools.cache
def photographs() -> Sources:
    """Return the shipped results of the scale `photographs`. Cached, as planning takes time."""
    return Sources(Plan("photographs"), Path(os.devnull), FIGURES)


def finished(sources: Sources, *items: str) -> list[Record]:
    """Return finished runs, with their histories, that belong to the named figures or tables.

    Runs that differ from theirs only in the seed are included.
    """
    wanted = {group(sources.plan.runs[name]) for item in items for name in sources.plan.item(item).runs}
    return [one for one in sources.finished if group(one.run) in wanted]


def by_method(sources: Sources, item: str = "acid_batch_norm") -> dict[str, pd.DataFrame]:
    """Return an item's finished ResNet-18 runs on the ring, keyed by method in the order of `ON_THE_RING`."""
    known = to_frames(finished(sources, item))
    runs = {label: known.select(method=method, rate=rate).runs for label, (method, rate) in ON_THE_RING.items()}
    return {label: own for label, own in runs.items() if len(own)}


def on_photographs(_: Sources) -> str:
    """Return tables of accuracies at the scale `photographs`: by method, learning rate, data partition and guess."""
    header = ["method", "average of all workers (%)", "single workers (%)", "test loss", "seeds", IMAGENET]
    large = by_method(photographs(), "acid_larger_setting")
    rows = [
        (
            label,
            over_seeds(own["test_accuracy"]),
            over_seeds(own["worker_test_accuracy_mean"].dropna()),
            over_seeds(own["test_loss"], 1, ".3f"),
            str(len(own)),
            over_seeds(large[label]["test_accuracy"]),
        )
        for label, own in by_method(photographs()).items()
    ]
    more = (table(photographs()) for table in (by_rate, by_data, by_guess))
    return "\n\n".join([markdown(header, rows), *more])


def verdicts_on_photographs(_: Sources) -> str:
    """Return verdicts at the scale `photographs`, for the parts of claims whose runs are finished."""
    judged = claims.read(photographs().verdicts)
    judged = judged[(judged["verdict"] != claims.NOT_RUN) & (judged["kind"] != "check")]
    rows = [
        (
            f"{part['id']} {claims.KINDS[part['kind']]}".strip(),
            claims.label_part(part).removeprefix("· "),
            part["claimed"],
            finding(part),
            str(part["n"]),
            f"*{theirs}*" if (theirs := claims.format_printed_verdict(part)) else "",
        )
        for parts in claims.by_claim(judged)
        for part in parts
    ]
    table = markdown(["claim", "measured", "asked", "ours [95 % interval]", "n", "*published*"], rows)
    return f"{table}\n\n{still_missing(photographs())}"


def still_missing(sources: Sources) -> str:
    """Return a sentence with the estimated core-hours until all parts of all claims are judged."""
    done = {one.run_id for one in sources.finished}
    hours = []
    for claim in sources.plan.claims.values():
        if runs := [run for name, run in claim.runs.items() if name not in done]:
            hours.append(f"{claim.id} {sum(run.estimate().seconds for run in runs) / 3600:.1f}")
    return f"Core-hours, estimated, until all parts are judged: {', '.join(hours) or 'none'}."


def by_rate(sources: Sources) -> str:
    """Return accuracies of ResNet-18, a row per method and a column per learning rate."""
    known = to_frames(finished(sources, "acid_learning_rate"))
    rows = []
    rates = sorted(known.values("optim.lr"))
    for label, (method, rate) in ON_THE_RING.items():
        own = known.select(method=method, rate=rate)
        rows.append([label, *(over_seeds(own.select(optim__lr=each).column("test_accuracy")) for each in rates)])
    header = "ResNet-18, average of all workers (%), by learning rate"
    return markdown([header, *(f"{rate:g}" for rate in rates)], rows)


def by_guess(sources: Sources) -> str:
    """Return test accuracies of forward gradients on CIFAR-10 and ImageNet.

    Cells with fewer seeds than the others state their number of seeds.
    """
    known = {data: finished(sources, item) for data, item in PHOTOGRAPHS.items()}
    runs = pd.concat(
        {data: tables.by_method(to_frames(own)).runs for data, own in known.items() if own}, names=["data"]
    )
    shares = runs.groupby(["method", "data"], observed=True)["test_accuracy"]
    most = int(shares.size().max())
    texts = shares.agg(lambda own: over_seeds(own) + f" ({plural(len(own), 'seed')})" * (len(own) < most)).unstack()
    texts = texts.reindex(index=runs["method"].unique(), columns=runs.index.unique("data")).fillna("")
    return markdown([f"test accuracy in 8 blocks (%), {plural(most, 'seed')}", *texts], texts.itertuples())


def by_data(sources: Sources) -> str:
    """Return accuracies of a perceptron for workers with equal and with differing data distributions.

    Each method is shown at a common learning rate and at its best one.
    """
    table = sources.table(BY_DATA)
    common = sources.plan.scale.plain()["acid"]["regimes"]["mlp"]["optim.lr"]
    rows = []
    for method, runs in table.groupby("row", sort=False):
        rows.append([str(method)])
        for partition in ("iid", "dirichlet"):
            own = runs[runs["partition"] == partition].set_index("learning_rate")
            for row in (own.loc[common], own.loc[own["average"].idxmax()]):
                rows[-1].append(f"{spread(row, 'average')} ({100 * row['workers']:.1f})")
    heads = [f"{data} data, {rate}" for data in ("same", "differing") for rate in (f"rate {common:g}", "best rate")]
    return markdown(["perceptron: average (single workers), %", *heads], rows)


def over_seeds(values: pd.Series, scale: float = 100, digits: str = ".1f") -> str:
    """Format mean and deviation, by default in percent.

    A single value is shown without deviation; without values the text is empty.
    """
    if values.empty:
        return ""
    own = scale * values
    return f"{own.mean():{digits}}" + (f" ± {own.std():{digits}}" if len(own) > 1 else "")


MEANS = (
    "Mixed: on some data sets. A5, A13 and A14 are computed; A11 and A12 use a perceptron. Our auxiliary nets have 4\n"
    "channels instead of 32. [Effects, conditions and our own claims](docs/verdicts.md)."
)
GUESSES_OF = "forward_gradient/accuracy_8_blocks.csv"
WITH_OWN_RATES = "acid/batch_norm.csv"
TABLES = (GUESSES_OF, WITH_OWN_RATES)  # quoted from the scale `reduced`, besides verdicts and runs
IN_8_BLOCKS = "forward_gradient_accuracy_8_blocks"
IMAGENET = "200 classes of ImageNet"
PHOTOGRAPHS = {"CIFAR-10": IN_8_BLOCKS, IMAGENET: "forward_gradient_accuracy_imagenet32"}
BY_DATA = "acid/learning_rate_conditions.csv"
QUOTED = ("claims/verdicts.csv", "runs.csv", "acid/doubled_rate.csv", BY_DATA)  # quoted from the scale `photographs`
ON_THE_RING: Mapping[str, tuple[str, float | None]] = {  # label: method, rate
    "all-reduce": ("allreduce", None),
    "asynchronous baseline": ("baseline", 1.0),
    "the same, twice the communication": ("baseline", 2.0),
    "A²CiD²": ("acid", 1.0),
}
IN_BLOCKS: Mapping[str, Mapping[str, object]] = {  # label: settings of the runs
    "backpropagation": {"guess": "global"},
    "local guess": {"target": "global", "guess": "local", "auxiliary": "cnn"},
    "local learning": {"target": "local", "guess": "local", "auxiliary": "cnn"},
    "noise": {"target": "global", "guess": "random"},
}

BLOCKS: dict[tuple[str, str], Callable[[Sources], str]] = {  # functions that make the tables, by file and marker
    ("README.md", "accuracies"): accuracies,
    ("README.md", "claims"): key_numbers,
    ("docs/results.md", "photographs"): on_photographs,
    ("docs/results.md", "own rates"): with_own_rates,
    ("docs/verdicts.md", "photographs"): verdicts_on_photographs,
    ("docs/verdicts.md", "verdicts"): full_table,
    ("docs/costs.md", "reduced"): cost_table,
    ("docs/costs.md", "photographs"): lambda _: cost_by_kind(photographs()),
}


def renewed(text: str, mark: str, block: str) -> str:
    """Return the text with everything between `<!-- mark -->` and `<!-- end mark -->` replaced by `block`."""
    start = f"<!-- {mark} -->"
    end = f"<!-- end {mark} -->"
    if start not in text or end not in text:
        raise DataError(f"no place for {mark}: {start} ... {end}")
    return re.sub(f"{re.escape(start)}.*?{re.escape(end)}", lambda _: f"{start}\n{block}\n{end}", text, flags=re.DOTALL)


def sums(sources: Sources) -> str:
    """Return the checksums of all tables that README and docs are made from, in the format of `sha256sum`.

    Raises `DataError` if one of these tables is missing.
    """
    quoted = ((sources, ("claims/verdicts.csv", "runs.csv", *TABLES)), (photographs(), QUOTED))
    paths = {(name := f"{own.plan.scale.name}/{table}"): own.found(name) for own, tables in quoted for table in tables}
    for path in paths.values():
        if not path.is_file():
            raise DataError(f"{path} is not there: README and docs are made from a scale whose items are all built")
    return "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {name}\n" for name, path in paths.items())
