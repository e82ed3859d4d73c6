"""The six tables of the A²CiD² paper, with our values beside the published ones. Our other tables are in `tables`."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import networkx as nx
import numpy as np
import pandas as pd

from unlocked.gossip import topology
from unlocked.items.cell import TableCell
from unlocked.items.comparison import compare_cells, format_ours, tabulate_cells
from unlocked.items.context import Context
from unlocked.items.table import NONE, OURS, PUBLISHED, Format, Row, Table, make_number_format, tabulate
from unlocked.papers.acid import cluster
from unlocked.papers.acid.items.methods import NAMES, TITLES, chi

RATES = {  # by method: the published orders for strongly convex and for non-convex functions
    "Koloskova et al. 2020": (
        "σ²/(nμ²ε) + √L (χ₁ξ + √χ₁ σ)/(μ^1.5 √ε) + Lχ₁/μ",
        "Lσ²/(nε²) + L(χ₁ξ + √χ₁ σ)/ε^1.5 + Lχ₁/ε",
    ),
    "AD-PSGD": (NONE, "L(σ² + ξ²)/ε² + n²Lχ₁/ε"),
    NAMES["baseline"]: ("(σ² + χ₁ξ²)/(μ²ε) + Lχ₁/μ", "L(σ² + χ₁ξ²)/ε² + Lχ₁/ε"),
    NAMES["acid"]: ("(σ² + √(χ₁χ₂) ξ²)/(μ²ε) + L√(χ₁χ₂)/μ", "L(σ² + √(χ₁χ₂) ξ²)/ε² + L√(χ₁χ₂)/ε"),
}


def table_1(context: Context) -> Table:
    """Show the paper's convergence rates. They are theorems, so only the graph's constants in them are computed."""
    columns = ["method", f"strongly convex{PUBLISHED}", f"non-convex{PUBLISHED}"]
    texts = pd.DataFrame([(method, *rates) for method, rates in RATES.items()], columns=columns)
    workers = 64  # the paper's largest ring
    chi1, chi2 = chi("ring", workers)
    notes = (
        f"Published: {context.label} of {context.source}. The transcript garbles a plus sign in the first row and the "
        "extent of a root in the last; both are repaired by the pattern of the other rows.",
        f"Ours: on a ring of {workers} workers at one communication per gradient, χ₁ = {chi1:.1f} and "
        f"√(χ₁χ₂) = {(chi1 * chi2) ** 0.5:.1f}.",
    )
    return Table.of_texts(texts, notes=notes)


SYNCHRONOUS = "accelerated synchronous"
ORDERS = {  # by method and graph: the published exponent of n
    SYNCHRONOUS: {"star": 1.5, "ring": 2.0, "complete": 2.0},
    NAMES["acid"]: {"star": 1.0, "ring": 2.0, "complete": 1.0},
}
SIZES = (16, 32, 64, 128, 256)  # numbers of workers over which the exponents are fitted
SHOWN_SIZE = 64


def count_synchronous(name: str, workers: int) -> float:
    """Return |E|/√(1 − θ) for the gossip matrix W with Metropolis weights; θ is its second largest |eigenvalue|."""
    graph = topology.build(name, workers)
    adjacency = nx.to_numpy_array(graph, weight=None)
    degrees = adjacency.sum(axis=1)
    weights = adjacency / (1 + np.maximum.outer(degrees, degrees))
    eigenvalues = np.linalg.eigvalsh(weights + np.diag(1 - weights.sum(axis=1)))
    return float(graph.number_of_edges() / np.sqrt(1 - np.abs(eigenvalues[:-1]).max()))


def count_accelerated(name: str, workers: int) -> float:
    """Return √(χ₁[L] χ₂[L]) Tr(L)/2 for L = I − W, on a graph whose edges all have the same weight in W.

    A factor on L cancels, so the Laplacian at one communication per gradient, whose trace is n, gives the same.
    """
    chi1, chi2 = chi(name, workers)
    return float(np.sqrt(chi1 * chi2) * workers / 2)


def table_2(context: Context) -> Table:
    """Count the communications of both methods for several numbers of workers, and fit their exponents."""
    counters = {SYNCHRONOUS: count_synchronous, NAMES["acid"]: count_accelerated}
    fits = []
    for method, orders in ORDERS.items():
        for graph, order in orders.items():
            counts = [counters[method](graph, n) for n in SIZES]
            exponent, _ = np.polyfit(np.log(SIZES), np.log(counts), 1)
            fit = pd.DataFrame({"method": method, "graph": graph, "workers": SIZES, "communications": counts})
            fits.append(fit.assign(exponent=exponent, published_exponent=order))
    numbers = pd.concat(fits)
    cells: dict[str, Format] = {
        "{graph}" + OURS: "n^{exponent:.2f} ({communications:.0f})".format_map,
        "{graph}" + PUBLISHED: lambda row: f"n^{row['published_exponent']:g}".removesuffix("^1"),
    }
    notes = (
        f"Ours: least-squares slope on logarithmic axes over n = {', '.join(map(str, SIZES))}; in brackets, the "
        f"communications per unit of time for n = {SHOWN_SIZE}.",
        f"Published: {context.label} of {context.source}.",
    )
    shown = numbers[numbers["workers"] == SHOWN_SIZE]
    return tabulate(shown, "{method}", cells, corner="method", notes=notes, numbers=numbers)


TIME_ROWS = {"asynchronous": "asynchronous", "allreduce": NAMES["allreduce"], "ratio": "all-reduce / asynchronous"}


def table_3(context: Context) -> Table:
    """Compute the minutes of every published cell from the time model of the paper's cluster, and add their ratios."""
    minutes = compare_cells(context).assign(runs=1)
    overlaps = {"asynchronous": None, "allreduce": cluster.BACKWARD}
    minutes["ours"] = [
        cluster.compute_minutes(cluster.CLUSTER, row.workers, context.seeds[0], overlaps[row.method])
        for row in minutes.itertuples()
    ]
    waiting, free = (minutes[minutes["method"] == name].set_index("workers") for name in ("allreduce", "asynchronous"))
    published = waiting["published"].astype(float) / free["published"].astype(float)
    ratios = waiting.assign(
        method="ratio", metric="ratio", ours=waiting["ours"] / free["ours"], published=published.map("{:.2f}".format)
    )
    notes = (
        f"{cluster.describe_clock(cluster.CLUSTER)} The duration of a gradient is taken from the paper's first cell, "
        "so that cell agrees by construction. The published ratios are those of the printed minutes.",
    )
    return tabulate_cells(
        context,
        pd.concat([minutes, ratios.reset_index()]),
        lambda cell: [(TIME_ROWS[cell["method"]], f"n = {cell['workers']}")],
        corner="training time (minutes)",
        notes=notes,
        ours=lambda cell: make_number_format("ours", ".2f" if cell["metric"] == "ratio" else ".1f")(cell),
    )


EXPERIMENT = ["method", "graph", "rate", "workers"]  # settings in which the cells of a table differ


def _compare_all_runs(context: Context, measures: Mapping[str, pd.Series] | None = None) -> pd.DataFrame:
    """Return `compare_cells`, and rows without a published value for experiments that the paper does not have.

    Those are, for example, runs on another graph or with another number of workers.
    """
    matched = [name for cell in context.cells for name in cell.runs]
    others = context.frames.runs.drop(index=matched, errors="ignore").reindex(columns=EXPERIMENT)
    item = context.name.removeprefix("acid_")
    cells = [
        TableCell(item, dict(zip(EXPERIMENT, key, strict=True)), metric, "", runs=tuple(runs.index))
        for key, runs in others.groupby(EXPERIMENT, dropna=False, sort=False)
        for metric in measures or ["accuracy"]
    ]
    return compare_cells(replace(context, cells=(*context.cells, *cells)), measures)


def _name_row(experiment: Row, unnamed: Mapping[str, object]) -> str:
    """Return a row's label: method, graph and rate, without the values that `unnamed` lists as defaults."""
    named = [key for key in TITLES if pd.notna(experiment.get(key)) and experiment[key] != unnamed.get(key)]
    return ", ".join([NAMES[experiment["method"]], *(TITLES[key](experiment[key]) for key in named)])


def _tabulate_accuracies(context: Context, unnamed: Mapping[str, object]) -> Table:
    """Build a table of the averaged model's test accuracy, with a column per number of workers.

    In its CSV file, `mean` and `deviation` are our values as fractions.
    """
    numbers = _compare_all_runs(context)
    numbers["mean"] = numbers["ours"] / 100
    numbers["deviation"] = numbers["ours_deviation"].fillna(0.0).where(numbers["runs"] > 0) / 100
    frames = context.frames.assign(row=[_name_row(run, unnamed) for run in context.frames.runs.to_dict("records")])
    notes = [context.learning_rates(frames, "row")] if len(frames.runs) else []

    def place(cell: Row) -> list[tuple[str, str]]:
        return [(_name_row(cell, unnamed), f"n = {cell['workers']}")]

    return tabulate_cells(context, numbers, place, corner="test accuracy (%)", notes=notes)


table_4 = partial(_tabulate_accuracies, unnamed={"rate": 1})
table_5 = partial(_tabulate_accuracies, unnamed={"graph": "ring"})

STATISTICS = {  # headers by metric
    "minutes": "minutes",
    "gradients_slowest": "gradients, slowest worker",
    "gradients_fastest": "gradients, fastest worker",
}


def table_6(context: Context) -> Table:
    frames = context.frames
    workers = max(cell.settings["workers"] for cell in context.cells)
    gradients = frames.column("counts.gradients_per_worker")
    measures = {
        "minutes": frames.column("virtual_seconds") / 60,
        "gradients_slowest": gradients.map(min),
        "gradients_fastest": gradients.map(max),
    }
    numbers = _compare_all_runs(context, measures)

    def place(cell: Row) -> list[tuple[str, str]]:
        size = f", n = {cell['workers']}" if cell["workers"] != workers else ""
        return [(_name_row(cell, {"rate": 1}) + size, STATISTICS[cell["metric"]])]

    def format_statistic(cell: Row) -> str:
        return format_ours(cell, ".2f" if cell["metric"] == "minutes" else ".0f")

    clocks = [cluster.describe_clock(cluster.read_clock(run)) for run in frames.runs.head(1).to_dict("records")]
    notes = [
        *(f"{clock} The all-reduce does not overlap with gradients." for clock in clocks),
        *_describe_ratios(numbers),
    ]
    return tabulate_cells(context, numbers, place, corner=f"n = {workers}", notes=notes, ours=format_statistic)


def _describe_ratios(numbers: pd.DataFrame) -> list[str]:
    """Return a note with the ratios in table 6, which can be compared at any scale; none if their runs are missing."""
    printed = numbers[numbers["published"] != ""].set_index(["method", "metric"])
    values = printed[["ours", "published"]].astype(float)
    time = values.loc["allreduce", "minutes"] / values.loc["baseline", "minutes"]
    spread = values.loc["baseline", "gradients_slowest"] / values.loc["baseline", "gradients_fastest"]
    both = "{ours:.2f} (published: {published:.2f})".format
    note = f"Time of all-reduce / baseline: {both(**time)}. Gradients, slowest / fastest worker: {both(**spread)}."
    return [note] if time.notna().all() else []
