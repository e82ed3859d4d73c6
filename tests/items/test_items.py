"""Tests every table and figure of both papers on tiny real runs: files, values, and runs that diverged."""

import dataclasses
import json
import pkgutil
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from matplotlib import image
from PIL import Image

from fakes import load_context
from scales import read_sheets
from unlocked.errors import DataError
from unlocked.gossip import topology
from unlocked.items import output
from unlocked.items.cell import matches
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.measures import consensus
from unlocked.items.table import Table
from unlocked.papers.acid.items.methods import name_method
from unlocked.planning.plan import CLAIMS, Plan
from unlocked.report.build import build
from unlocked.report.sources import Sources
from unlocked.tracking import reports
from unlocked.training import runner

pytestmark = pytest.mark.timeout(3600)  # the first test waits until the runs of all items are trained

SMALL = {
    "acid": {"workers": 4, "optim.epochs": 1, "evaluation.points": 4, "evaluation.train_limit": 100}
    | {"data.train_limit": 600, "data.test_limit": 100},
    "forward_gradient": {"data.train_limit": 32, "data.test_limit": 40, "optim.batch_size": 16, "optim.epochs": 1}
    | {"evaluation.points": 1, "test_statistics": "running", "measure.batch_size": 8},
}
OVERRIDES = [f"{paper}.training.{key}={value}" for paper in SMALL for key, value in SMALL[paper].items()]
ITEMS = {name: item for name, item in Plan("quick").items.items() if item.paper != CLAIMS}
TWO_SEEDS = "acid_figure_1|acid_ring_of_64|acid_table_4|acid_engines|forward_gradient_auxiliary_width"
TABLES = [name for name, item in ITEMS.items() if item.config.kind == "table"]
FIGURES = [name for name in ITEMS if name not in TABLES]
GRAPH_ROWS = {
    "all-reduce": {"method": "allreduce"},
    "async. baseline, complete": {"method": "baseline", "graph": "complete"},
    "async. baseline, exponential": {"method": "baseline", "graph": "exponential"},
    "A²CiD², exponential": {"method": "acid", "graph": "exponential"},
    "async. baseline, ring": {"method": "baseline", "graph": "ring"},
    "A²CiD², ring": {"method": "acid", "graph": "ring"},
}
Files = dict[str, Path]
Of = Callable[[str], Context]


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Plan:
    """Some rows of `quick`, with 4 workers and narrower nets."""
    acid, forward = read_sheets("quick")
    is_larger = acid["cells"].str.contains("workers=(?:8|16|32)")
    acid = acid[~is_larger].copy()
    acid["cells"] = acid["cells"].str.replace(
        r"(acid_table_[456]) [^;]*(workers=64|allreduce$|exponential$)", r"\1", regex=True
    )
    acid["cells"] = acid["cells"].str.replace(r"(^|; )acid_table_4(?=;|$)", "", regex=True).str.strip("; ")
    is_spared = forward["cells"].str.fullmatch(r"[^;]*(;[^;]*_table_[^;]*)*") & forward["cells"].str.contains(
        r"^\w+_table_\d+ .*(?:rademacher|mlp|auxiliary=cnn space=activity|width=4|resnet18_16)"
    )
    forward = forward[~is_spared]
    forward["model.width"] = forward["model.width"].astype(float) / 2
    rows = pd.concat([acid[acid["cells"] != ""], forward])
    rows = rows.assign(seeds=np.where(rows["cells"].str.contains(TWO_SEEDS), "0 1", "0"), more_seeds="")
    rows.to_csv(sheet := tmp_path_factory.mktemp("sheet") / "small.csv", index=False)
    return Plan(str(sheet), OVERRIDES, {"wandb": "disabled"}, only=list(ITEMS))


@pytest.fixture(scope="module")
def results(small: Plan, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("results")
    runner.train(list(small.runs.values()), folder)
    return folder


@pytest.fixture(scope="module")
def of(small: Plan, results: Path) -> Of:
    return lambda name: load_context(small.item(name), small, results)


@pytest.fixture(scope="module")
def built(small: Plan, results: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Files]:
    figures = tmp_path_factory.mktemp("figures")
    return {name: {p.suffix[1:]: p for p in build(item, small, results, figures)} for name, item in small.items.items()}


def numbers_of(files: Files) -> pd.DataFrame:
    return pd.read_csv(files["csv"])


def about(files: Files) -> dict[str, Any]:
    return json.loads(files["json"].read_text())


def cells_of(table: Table) -> pd.DataFrame:
    return pd.DataFrame(table.rows, columns=table.columns).set_index(table.columns[0])


def made(context: Context) -> output.Figure | Table:
    """Build the item from this context, which a test may have changed."""
    return pkgutil.resolve_name(ITEMS[context.name].config.build)(context)


def diverged(context: Context, chosen: pd.Series) -> Context:
    """Return the context as if the chosen runs had diverged before their first evaluation."""
    frames = context.frames
    early = (frames.history["step"] == 0) | ~frames.history["run"].isin(frames.runs.index[chosen])
    runs = frames.runs.assign(diverged=chosen, status=chosen.map({True: "diverged", False: "completed"}))
    return dataclasses.replace(context, frames=Frames(runs, frames.history[early]))


# Files


@pytest.mark.parametrize("name", ITEMS)
def test_every_item_has_its_files(small: Plan, built: dict[str, Files], name: str) -> None:
    """The files have content and mostly finite values, and no temporary file is left.

    The JSON file has what reports show.
    """
    item = small.item(name)
    files = built[name]
    assert sorted(files) == sorted(item.suffixes)
    assert all(path.stat().st_size > 50 for path in files.values())
    assert all(path.parts[-3:-1] == ("small", item.paper) for path in files.values())
    assert {path.stem for path in files["csv"].parent.iterdir()} <= {item.id for item in ITEMS.values()}
    numbers = numbers_of(files)
    with_runs = numbers[numbers["runs"] > 0] if item.cells else numbers  # most published cells are not run here
    values = with_runs.select_dtypes("number").to_numpy()
    assert len(numbers_of(files))
    assert not values.size or np.isfinite(values).mean() > 0.5
    said = about(files)
    assert [said[key] for key in ("name", "kind", "title")] == [name, item.config.kind, item.title]
    caption, *rates = re.split(r" Learning rate(?: after the warm-up)?: ", said["caption"], maxsplit=1)
    assert caption == small.caption(item)
    for rate in rates:
        assert item.config.kind == "figure"
        assert float(rate[:-1].removesuffix(" × workers × batch size / 256")) > 0
    assert said["footer"].startswith("scale small · ")
    assert said["facts"]["Runs"] == (str(len(item.runs)) if item.runs else "none: computed without training")
    assert set(said["facts"]) == ({"Scale", "Data", "Seeds", "Runs", "Cost"} if item.runs else {"Scale", "Runs"})


@pytest.mark.parametrize("name", FIGURES)
def test_figures_are_drawn(built: dict[str, Files], name: str) -> None:
    """The image is large enough and has ink and colour. The vector files have the right format and the footer."""
    pixels = image.imread(built[name]["png"])[..., :3]
    height, width = pixels.shape[:2]
    assert about(built[name])["picture"] == {"width": round(0.6 * width), "height": round(0.6 * height)}
    assert min(height, width) > 150
    assert 0.01 < (pixels < 0.9).any(-1).mean() < 0.9
    assert (np.ptp(pixels, axis=-1) > 0.2).any()
    with Image.open(built[name]["png"]) as picture:
        assert picture.info["Title"] == about(built[name])["title"]
        assert picture.info["Description"].startswith("scale small")
    assert built[name]["pdf"].read_bytes().startswith(b"%PDF")
    assert re.search("(?s)<svg.*scale small", built[name]["svg"].read_text())


@pytest.mark.parametrize("name", TABLES)
def test_tables_can_be_read_alone(small: Plan, built: dict[str, Files], name: str) -> None:
    """The Markdown file has title, caption and footer.

    The LaTeX file has no unescaped special characters outside of formulas, and all its rows are terminated.
    """
    markdown = built[name]["md"].read_text()
    latex = built[name]["tex"].read_text()
    table = Table.from_json(about(built[name])["table"])
    assert table.markdown() in markdown
    assert len(table.rows) > 1
    assert len(table.columns) == len(table.numeric)
    item = small.item(name)
    assert markdown.startswith(f"**{item.title}.** {small.caption(item)}")
    assert "nan" not in markdown
    assert "scale small · " in markdown.splitlines()[-1]
    body = "\n".join(line for line in latex.splitlines() if not line.startswith("% "))
    assert len(re.findall(r"\\begin\{(tabular|longtable)\}", body)) == 1
    assert rf"\label{{tab:{name}}}" in body
    assert not re.search(r"\\caption\{(Table|Figure) \d", body)
    bare = re.sub(r"\\(label|ref|begin|end)\{[^}]*\}", "", re.sub(r"\$[^$]*\$", "", body))
    assert re.findall(r"(?<!\\)[%^_#].{0,20}", bare) == []
    assert all(line.rstrip().endswith(r"\\") for line in body.splitlines() if "&" in line)
    assert body.isascii(), sorted(character for character in set(body) if not character.isascii())


def test_figures_are_reproducible(small: Plan, results: Path, built: dict[str, Files], tmp_path: Path) -> None:
    for path in build(small.item("acid_figure_1"), small, results, tmp_path):
        assert path.read_bytes() == built["acid_figure_1"][path.suffix[1:]].read_bytes(), path.suffix


def test_runs_log_what_wandb_plots(small: Plan, results: Path, tmp_path: Path) -> None:
    sources = Sources(small, results, tmp_path)
    for item in small.items.values():
        plotted = set(item.config.view).union(*item.config.panels.values())
        assert plotted <= reports.list_logged_metrics(reports.list_shown_runs(item, sources)), item.name


def test_a_missing_record_is_one_line(small: Plan, tmp_path: Path) -> None:
    with pytest.raises(DataError, match="runs have no record in") as caught:
        build(small.item("acid_figure_1"), small, tmp_path, tmp_path)
    assert "\n" not in str(caught.value)


# Values of the A²CiD² paper


def test_numbers_of_the_curves(built: dict[str, Files], of: Of) -> None:
    """Every curve is the mean of its runs with their range, at every evaluation after the start."""
    name = "acid_ring_of_64"
    curves = numbers_of(built[name]).groupby(["metric", "method", "rate"])
    assert len(curves) == 6
    for (metric, method, rate), rows in curves:
        history = of(name).frames.select(method=method, rate=rate, workers=4).history
        chosen = history[(history["metric"] == metric) & (history["step"] > 0)]
        values = chosen.pivot(index="step", columns="run", values="value")
        assert values.shape == (4, 2)
        assert rows["step"].tolist() == values.index.tolist()
        drawn = values.agg(["mean", "min", "max"], axis=1).assign(runs=2)
        np.testing.assert_allclose(rows[["mean", "low", "high", "runs"]], drawn, rtol=1e-5)


@pytest.mark.parametrize(
    ("name", "curves"),
    [
        ("figure_1", {"train_loss baseline 1", "train_loss baseline 2", "train_loss acid 1"}),
        ("figure_3", {"train_loss baseline 1", "train_loss baseline 2", "train_loss allreduce 0"}),
        ("figure_4", {"train_loss baseline 1", "train_loss acid 1"}),
        (
            "figure_5",
            {"train_loss acid 1", *(f"consensus_distance {m}" for m in ("baseline 1", "baseline 2", "acid 1"))},
        ),
    ],
)
def test_curves_of_the_papers_figures(built: dict[str, Files], of: Of, name: str, curves: set[str]) -> None:
    """Each figure has the paper's curves, which end at the mean of their runs' last values."""
    numbers = numbers_of(built[f"acid_{name}"]).dropna(subset="step").fillna({"rate": 0})
    ends = numbers.groupby(["metric", "method", "rate"])["mean"].last()
    assert {f"{metric} {method} {rate:g}" for metric, method, rate in ends.index} == curves
    for (metric, method, rate), end in ends.items():
        runs = of(f"acid_{name}").frames.select(method=method, rate=rate or None)
        assert end == pytest.approx(runs.column(metric).mean(), rel=1e-4)


def test_the_ring_has_our_accuracies_and_the_published_ones(of):
    context = of("acid_ring_of_64")
    runs = context.frames.runs
    figure = made(context)
    legend = {text.get_text() for text in figure.canvas.legends[0].texts}
    means = runs.groupby(["method", "rate"], dropna=False)["test_accuracy"].mean()
    assert legend == {f"{name_method(*method)}: {100 * mean:.1f} %" for method, mean in means.items()}
    assert set(figure.numbers.loc[figure.numbers["rate"].isna(), "method"]) == {"allreduce"}
    ring = {"workers": 64, "graph": ["ring", None]}
    cells = [cell for cell in ITEMS["acid_table_4"].cells if matches(cell.settings, ring)]
    quoted = ", ".join(f"{name_method(cell.settings['method'])} {cell.value} ± {cell.deviation}" for cell in cells)
    assert f"Table 4: {quoted}." in context.caption


def test_the_ring_is_drawn_from_all_reduce_alone(of):
    context = of("acid_ring_of_64")
    alone = context.frames.select(method="allreduce")
    figure = made(dataclasses.replace(context, frames=Frames(alone.runs.drop(columns="rate"), alone.history)))
    (entry,) = figure.canvas.legends[0].texts
    assert entry.get_text() == f"{name_method('allreduce')}: {100 * alone.column('test_accuracy').mean():.1f} %"


def test_runs_that_the_paper_does_not_have_are_shown(built: dict[str, Files], of: Of) -> None:
    """Tables 5 and 6 have no published cell for 4 workers. Such runs get their own, and graphs are kept apart."""
    cells = cells_of(Table.from_json(about(built["acid_table_5"])["table"]))
    for row, graph in (("async. baseline, complete, 1 com/∇", "complete"), ("async. baseline, 1 com/∇", "ring")):
        run = of("acid_table_5").frames.select(method="baseline", graph=graph, rate=1.0)
        assert cells.loc[row, "n = 4, ours"] == f"{100 * run.column('test_accuracy').item():.1f}"
        assert cells.loc[row, ["n = 4, published", "n = 64, ours"]].tolist() == ["–", "not run"]
    cells = cells_of(Table.from_json(about(built["acid_table_6"])["table"]))
    run = of("acid_table_6").frames.select(method="acid", graph="exponential").runs.iloc[0]
    gradients = run["counts.gradients_per_worker"]
    ours = [f"{run['virtual_seconds'] / 60:.2f}", str(min(gradients)), str(max(gradients))]
    assert cells.loc["A²CiD², exponential, n = 4"].tolist()[::2] == ours
    assert cells.loc["A²CiD², exponential"].tolist()[1::2] == ["150", "13000", "14000"]


def test_communications_follow_the_papers_formulas(built: dict[str, Files]) -> None:
    """The counts of table 2 are those of the formulas, written out with W, and grow with the published orders."""
    numbers = numbers_of(built["acid_table_2"])
    np.testing.assert_allclose(numbers["exponent"], numbers["published_exponent"], atol=0.03)
    for name, rows in numbers.query("workers == 16").groupby("graph"):
        graph = topology.build(name, 16)
        laplacian = nx.laplacian_matrix(graph).toarray() / (1 + max(degree for _, degree in graph.degree))
        values = np.linalg.eigvalsh(laplacian)
        inverse = np.linalg.pinv(laplacian, hermitian=True, rcond=1e-9)
        theta = max(abs(1 - values[1]), abs(1 - values[-1]))
        chi2 = max(inverse[i, i] + inverse[j, j] - 2 * inverse[i, j] for i, j in graph.edges) / 2
        counts = len(graph.edges) / np.sqrt(1 - theta), np.sqrt(chi2 / values[1]) * laplacian.trace() / 2
        assert rows["communications"].tolist() == pytest.approx(counts, rel=1e-5)


def test_training_times_follow_the_time_model(built: dict[str, Files]) -> None:
    """The all-reduce of table 3 overlaps fully, so its ratio is the expected maximum of n gradient durations."""
    numbers = numbers_of(built["acid_table_3"]).set_index(["method", "workers"])
    assert numbers.loc["ratio", "published"].tolist() == [1.05, 1.06, 1.27, 1.19, 1.2]
    for n in (4, 8, 16, 32, 64):
        slowest = np.random.default_rng(0).gamma(100, 0.01, (5000, n)).max(axis=1).mean()
        assert numbers.loc[("ratio", n), "ours"] == pytest.approx(slowest, rel=0.01)
        assert numbers.loc[("asynchronous", n), "ours"] == pytest.approx(117_000 / n * 0.043 / 60, rel=0.01)


def test_tables_of_the_engines(built: dict[str, Files], of: Of) -> None:
    """Communications per gradient follow from what the processes counted."""
    rows = numbers_of(built["acid_engines"]).set_index(["method", "engine"])
    assert set(rows.index) == {(m, e) for m in ("baseline", "acid") for e in ("virtual", "processes")}
    assert (rows["runs"] == 2).all()
    assert (rows.xs("virtual", level="engine")["variation"] == 0).all()
    assert rows["variation"].between(0, 1).all()
    assert rows["per_gradient"].between(0.3, 1.1).all()  # 1 is requested
    runs = of("acid_engines").frames.select(engine="processes", method="acid").runs
    wanted = (2 * runs["counts.communications"] / runs["counts.gradients"]).mean()
    assert rows.loc[("acid", "processes"), "per_gradient"] == pytest.approx(wanted, rel=1e-4)


def test_table_of_accuracies(built: dict[str, Files], of: Of) -> None:
    """Every cell has the mean and sample deviation over the seeds of its runs, printed in percent."""
    numbers = numbers_of(built["acid_table_4"]).query("workers == 4")
    frames = of("acid_table_4").frames
    assert len(numbers) == len(GRAPH_ROWS)
    cells = cells_of(Table.from_json(about(built["acid_table_4"])["table"]))
    for row, (label, settings) in zip(numbers.itertuples(), GRAPH_ROWS.items(), strict=True):
        values = frames.select(**settings, workers=4).runs["test_accuracy"]
        assert (row.method, row.runs, row.diverged, len(values)) == (settings["method"], 2, 0, 2)
        assert (row.mean, row.deviation) == pytest.approx((values.mean(), values.std()), rel=1e-4)
        assert cells.loc[label, "n = 4, ours"] == f"{100 * values.mean():.1f} ± {100 * values.std():.1f}"
        assert cells.loc[label, "n = 8, ours"] == "not run"
    assert cells.loc["A²CiD², ring", "n = 64, published"] == "93.08 ± 0.20"
    footer = r"scale small · scikit-learn digits · 2 seeds · 12 runs · commit \w+"
    assert re.search(footer, built["acid_table_4"]["md"].read_text())


def test_released_behaviours_are_compared_by_seed(built: dict[str, Files], of: Of) -> None:
    rows = numbers_of(built["acid_released_code"]).set_index("row")
    assert len(rows) == 7
    assert (rows.loc["exact dynamics", "ratio"], rows.loc["exact dynamics", "ratio_deviation"]) == (1, 0)
    frames = of("acid_released_code").frames
    usual = {"init": "common", "batch_norm": "recalibrate", "optim.clip": None}
    exact, released = (consensus(frames.select(dynamics=name, **usual)) for name in ("exact", "released"))
    assert rows.loc["released dynamics", "ratio"] == pytest.approx((released.to_numpy() / exact).mean(), rel=1e-4)
    # how the average is evaluated does not change the training
    assert rows.loc["exact dynamics, BatchNorm statistics of worker 0", "ratio"] == pytest.approx(1)
    clipped = consensus(frames.select(**usual | {"optim.clip": 1.0}, dynamics="exact"))
    expected = (clipped.to_numpy() / exact).mean()
    assert rows.loc["exact dynamics, clipped gradients", "ratio"] == pytest.approx(expected, rel=1e-4)


def test_the_whole_grid_of_learning_rates_is_shown(built: dict[str, Files], of: Of) -> None:
    rows = numbers_of(built["acid_learning_rate"])
    frames = of("acid_learning_rate").frames
    assert len(rows) == len(frames.runs) == 10
    ours = rows.query("row == 'A²CiD², c = 1/4' and learning_rate == 0.4")
    run = frames.select(strength=0.25, optim__lr=0.4)
    assert ours["average"].iloc[0] == pytest.approx(run.column("test_accuracy").iloc[0], rel=1e-4)
    synchronous = rows[rows["row"] == "all-reduce"]
    assert (synchronous["average"] == synchronous["workers"]).all()


# Values of the forward-gradient paper


@pytest.mark.parametrize(("number", "blocks"), [(2, 8), (7, 16)])
def test_local_losses_are_those_of_the_probes_where_there_are_any(built, of, number, blocks):
    name = f"forward_gradient_figure_{number}"
    rows = numbers_of(built[name]).query("metric == 'test_loss'")
    frames = of(name).frames
    for target, guess, metric in (("global", "global", "probe_test_loss"), ("local", "local", "block_test_loss")):
        drawn = rows[(rows["target"] == target) & (rows["guess"] == guess)]
        assert drawn["block"].tolist() == list(range(blocks - 1))
        history = frames.select(target=target, guess=guess).history
        wanted = history[history["metric"] == metric].groupby("index")["value"].last().iloc[: blocks - 1]
        np.testing.assert_allclose(drawn["mean"], wanted, rtol=1e-5)


@pytest.mark.parametrize(("number", "blocks"), [(5, [0, 3, 6]), (9, [0, 7, 14])])
def test_the_cosine_in_the_weights_is_the_mean_over_tensors(built, of, number, blocks):
    name = f"forward_gradient_figure_{number}"
    rows = numbers_of(built[name]).query("metric == 'cosine' and auxiliary == 'cnn' and step == step.max()")
    history = of(name).frames.select(auxiliary="cnn").history.query("step == step.max()")
    tensors = history[history["metric"].str.startswith("cosine/")].dropna()
    assert rows["block"].tolist() == blocks
    assert tensors.groupby("index").size().min() >= 3
    np.testing.assert_allclose(rows["mean"], tensors.groupby("index")["value"].mean()[blocks], rtol=1e-5)


@pytest.mark.parametrize("name", ["figure_2", "figure_3", "figure_4", "figure_5", "table_3", "agreement"])
def test_the_papers_items_survive_a_method_that_diverged(of, tmp_path, name):
    context = of(f"forward_gradient_{name}")
    runs = context.frames.runs
    lost = diverged(context, (runs["guess"] == "local") & (runs["auxiliary"] == "cnn"))
    item = made(lost)
    assert item.numbers["diverged"].sum() > 0
    assert len(output.save(item, tmp_path / "item", lost)) >= 4


# Runs that diverged


@pytest.mark.parametrize(
    ("name", "row", "column", "settings"),
    [
        ("acid_table_4", "all-reduce", "n = 4, ours", {"method": "allreduce", "workers": 4}),
    ],
)
def test_diverged_runs_are_shown(of: Of, name: str, row: str, column: str, settings: dict, tmp_path: Path) -> None:
    """If one of two seeds diverged, the cell shows the other's value and says so. If both did, it shows a dash."""
    context = of(name)
    runs = context.frames.runs
    of_cell = runs.index.isin(context.frames.select(**settings).runs.index)
    other = runs[of_cell & (runs["seed"] == 1)]["test_accuracy"].item()
    table = made(diverged(context, of_cell & (runs["seed"] == 0)))
    assert re.fullmatch(rf"{100 * other:.1f}( \(.*\))? \(1 diverged\)", cells_of(table).loc[row, column])
    assert sum("diverged" in cell for cells in table.rows for cell in cells) == 1
    assert table.numbers["diverged"].sum() == 1
    lost = diverged(context, pd.Series(of_cell, runs.index))
    table = made(lost)
    assert cells_of(table).loc[row, column] == "– (2 diverged)"
    tried = table.numbers[table.numbers["runs"] + table.numbers["diverged"] > 0]
    assert tried.filter(regex="^(mean|test_accuracy)$").isna().any(axis=1).sum() == 1
    output.save(table, tmp_path / "table", lost)
    assert f"{len(runs)} runs (2 diverged)" in (tmp_path / "table.md").read_text()


@pytest.mark.parametrize("name", ["figure_1", "figure_3", "figure_4", "figure_5", "ring_of_64"])
def test_figures_survive_runs_without_a_curve(of: Of, name: str) -> None:
    """If all runs of a method diverged before the first evaluation, the figure is drawn without that curve."""
    context = of(f"acid_{name}")
    lost = context.frames.runs["method"] == "baseline"
    figure = made(diverged(context, lost))
    gone = figure.numbers["method"] == "baseline"
    assert figure.numbers.loc[gone, "mean"].isna().all()
    assert figure.numbers.loc[~gone, "mean"].notna().all()
    assert not gone.all()
    figure.canvas.draw_without_rendering()
