"""Tests data frames of runs, measures and tables on small examples: selection, groups, values per run, cells."""

import numpy as np
import pandas as pd
import pytest

from unlocked.gossip.schedule import Schedule
from unlocked.items import latex, measures, style
from unlocked.items.context import Context, data_titles, note_learning_rate, note_of_copies
from unlocked.items.frames import Frames
from unlocked.items.table import Table, make_number_format, mean_deviation, tabulate
from unlocked.optim import large_batch_factor
from unlocked.papers.acid.items.tables import list_averagings_before_gradients

COLUMNS = ["run", "step", "epoch", "virtual_time", "wall_time", "metric", "index", "value"]


def frames(values: dict[str, list[float]], metric: str = "consensus_distance", index: int = -1, **runs: list) -> Frames:
    """Return runs whose metric takes these values at steps 0, 10, 20, ...; `runs` are further columns."""
    rows = [
        (run, 10 * k, float(k), float(k), 0.0, metric, index, value)
        for run, own in values.items()
        for k, value in enumerate(own)
    ]
    columns = {"diverged": [False] * len(values)} | runs
    return Frames(pd.DataFrame(columns, index=list(values)), pd.DataFrame(rows, columns=COLUMNS))


SOME = frames(
    {"a": [4.0, 2.0], "b": [6.0, 4.0], "c": [1.0, 9.0]},
    **{"rate": [1.0, 2.0, None], "optim.lr": [0.1, 0.1, 0.2], "diverged": [False, False, True], "y": [1.0, 3.0, 8.0]},
)


@pytest.mark.parametrize(
    ("settings", "chosen"),
    [
        ({"rate": 1}, "a"),
        ({"rate": [1.0, 2.0]}, "ab"),
        ({"rate": None}, "c"),
        ({"rate": [1.0, None]}, "ac"),
        ({"optim__lr": 0.1, "rate": 2.0}, "b"),
        ({"graph": "ring"}, ""),
        ({"graph": None}, "abc"),
    ],
)
def test_select(settings: dict, chosen: str) -> None:
    """Double underscores stand for dots, a list allows any of its values, and None selects runs without the setting.

    The histories of other runs are left out.
    """
    own = SOME.select(**settings)
    assert list(own.runs.index) == list(chosen)
    assert set(own.history["run"]) == set(chosen)


def test_curves_are_grouped_by_a_setting_that_no_run_has():
    curves = SOME.curves(["consensus_distance"], ["graph"])
    assert curves[["step", "mean", "runs", "diverged"]].to_numpy().tolist() == [[10, 3.0, 2, 1]]
    assert curves["graph"].isna().all()


def test_groups_leave_out_what_diverged() -> None:
    """Groups have a mean and a sample deviation (0 for a single run), in the order of their first runs.

    Runs that diverged are only counted.
    """
    both = SOME.summary(["optim.lr"], mean="y").set_index("optim.lr")
    assert both.loc[0.1].tolist() == pytest.approx([2.0, 2**0.5, 2, 0])
    assert np.isnan(both.loc[0.2, "mean"])
    assert both.loc[0.2].tolist()[1:] == [0, 0, 1]
    rows = SOME.labelled({"two": {"rate": 2.0}, "one": {"rate": 1.0}}).summary(["row"], "y")
    assert rows[["row", "y", "y_deviation", "runs"]].to_numpy().tolist() == [["two", 3, 0, 1], ["one", 1, 0, 1]]


def test_a_curve_leaves_out_what_diverged() -> None:
    """The curve's label says how many runs diverged, even if no other run is left."""
    some = frames(
        {"a": [4.0, 2.0], "b": [6.0, 9.0], "c": [1.0, 7.0]}, rate=[1.0, 1.0, 2.0], diverged=[False, True, True]
    )
    _, ax = style.new(1, 1)
    drawn = some.curves(["consensus_distance"], ["rate"])
    style.draw_curves(drawn, [(ax, "consensus_distance", "epoch")], ["rate"], lambda rate: {"label": f"{rate:g}"})
    assert ax.get_legend_handles_labels()[1] == ["1 (1 of 2 diverged)", "2 (1 of 1 diverged)"]
    shown = drawn.set_index("rate")[["mean", "low", "high", "runs", "diverged"]]
    assert shown.loc[1.0].tolist() == [2, 2, 2, 1, 1]
    assert shown.loc[2.0, "diverged"] == 1
    assert shown.loc[2.0].isna().sum() == 4


def test_curves() -> None:
    """A curve has the mean and range over runs at every step."""
    curve = SOME.curve("consensus_distance", ["optim.lr"]).query("`optim.lr` == 0.1").drop(columns="optim.lr")
    assert curve.to_dict("list") == {
        "metric": ["consensus_distance"] * 2,
        "step": [0, 10],
        "epoch": [0, 1],
        "mean": [5, 3],
        "low": [4, 2],
        "high": [6, 4],
        "runs": [2, 2],
    }
    assert SOME.curve("nothing", ["rate"]).empty


def test_the_consensus_distance_is_the_mean_after_the_start() -> None:
    run = frames({"a": [100.0, 8.0, 4.0, 2.0, 3.0]})
    assert measures.consensus(run).item() == pytest.approx(17 / 4)
    assert measures.mean_of_second_half(run, "consensus_distance").item() == pytest.approx(3)


def test_every_index_has_the_same_weight() -> None:
    blocks = [frames({"a": [9.0, *last]}, "cosine", index) for index, last in enumerate([(1.0, 3.0), (2.0, 12.0)])]
    both = Frames(blocks[0].runs, pd.concat([block.history for block in blocks]))
    assert measures.mean_of_second_half(both, "cosine").item() == pytest.approx((2 + 7) / 2)


@pytest.mark.parametrize(
    ("row", "text"),
    [
        ({"x": 0.91, "x_deviation": 0.0141, "runs": 2, "diverged": 0, "y": 0.5}, "91.0 ± 1.4 (50.0)"),
        ({"x": 0.5, "x_deviation": 0.0, "runs": 1, "diverged": 1, "y": 1.0}, "50.0 (100.0) (1 diverged)"),
        ({"x": None, "x_deviation": 0.0, "runs": 0, "diverged": 2, "y": None}, "– (2 diverged)"),
        ({"x": None, "x_deviation": None, "runs": 0, "diverged": 0, "y": None}, "–"),
    ],
)
def test_mean_and_deviation(row: dict, text: str) -> None:
    """Values are in percent, a single run has no deviation, and a missing value is a dash.

    Diverged runs are counted.
    """
    assert mean_deviation("x", beside="y")(row) == text


TABLE = tabulate(
    pd.DataFrame({"n": [4, 16, 4], "name": ["a_b", "a_b", "χ₁"], "x": [0.5, None, 2.0], "word": ["u", "v", ""]}),
    "{name}",
    {"n = {n}": make_number_format("x"), "word": "{word}".format_map},
    corner="50 %",
    notes=["≥ 1."],
)


def test_cells_stand_where_their_numbers_say() -> None:
    """Rows and columns are in the order of the data. A missing number or text is a dash."""
    assert TABLE.columns == ("50 %", "n = 4", "word", "n = 16")
    assert TABLE.rows == (("a_b", "0.50", "v", "–"), ("χ₁", "2.00", "–", "–"))
    assert TABLE.numeric == (False, True, False, True)


def test_renderings_show_the_same_cells() -> None:
    """Markdown, LaTeX and JSON contain the same cells, with special characters escaped.

    A table that is read from its JSON equals the original.
    """
    lines = TABLE.markdown().splitlines()
    assert [cell.strip() for cell in lines[2].strip("|").split("|")] == list(TABLE.rows[0])
    assert lines[-1] == "≥ 1."
    tex = latex.render(TABLE, "Caption of 5 %", "five")
    assert r"\begin{tabular}{lrlr}" in tex
    assert r"50 \% & n = 4 & word & n = 16 \\" in tex
    assert r"a\_b & 0.50 & v & -- \\" in tex
    assert r"$\chi_1$ & 2.00 & -- & -- \\" in tex
    assert tex.index(r"\caption{Caption of 5 \%}") < tex.index(r"\par $\geq$ 1.")
    assert r"\label{tab:five}" in tex
    assert Table.from_json(TABLE.to_json()) == TABLE
    assert Table(("a",), (("1|2",),), (False,)).markdown().endswith("| 1\\|2 |")


def test_a_wide_table_with_few_rows_is_turned() -> None:
    """A wide table is transposed. A narrow table, or one with more rows than columns, stays as it is."""
    wide = Table(tuple("abcdefghi"), (tuple("123456789"), tuple("987654321")), (False,) * 9, ("Note.",))
    turned = wide.narrow()
    assert turned.columns == ("a", "1", "9")
    assert turned.rows[-1] == ("i", "9", "1")
    assert (len(turned.rows), turned.notes) == (8, ("Note.",))
    assert turned.narrow() is turned
    assert TABLE.narrow() is TABLE


def test_facts_and_footer() -> None:
    """Facts and footer describe the finished runs: data, seeds, cost, and how many diverged.

    Some runs may be missing.
    """
    runs = SOME.assign(
        **{
            "data.name": ["digits", "digits", "cifar10"],
            "seed": [0, 1, 1],
            "commit": ["c0ffee00ff", None, "c0ffee00ff"],
        },
        dirty=[False, True, False],
        memory_mb=100.0,
        wall_seconds=20.0,
    )
    start = "scale quick · CIFAR-10, scikit-learn digits · 2 seeds · 3 runs (1 diverged)"
    assert Context("acid_x", "t", "c", "quick", runs).footer == f"{start} · commit c0ffee00, unknown (modified)"
    assert Context("", "", "", "quick", runs, planned=5).facts == {
        "Scale": "quick",
        "Data": "CIFAR-10, scikit-learn digits",
        "Seeds": "0, 1",
        "Runs": "3 of 5 recorded (1 diverged)",
        "Cost": "1 minute in all, at most 100 MB of memory",
    }
    assert Context("", "", "", "quick", runs.select(seed=9), planned=2).facts["Runs"] == "0 of 2 recorded"


def test_averagings_of_a_schedule_are_counted_per_gradient() -> None:
    """Worker 0 averages twice before its second gradient, one of these times with worker 1."""
    kinds = [0, 1, 1, 0, 0]
    i = [0, 0, 0, 0, 1]
    j = [-1, 1, 2, -1, -1]
    events = Schedule(3, np.array(kinds, np.uint8), np.arange(5.0), np.array(i), np.array(j))
    assert list_averagings_before_gradients(events).tolist() == [0, 2, 1]


def test_captions_name_copies() -> None:
    """Captions say which runs were trained on copies of the images instead of the original data set."""
    columns = {"data.name": ["cifar10", "cifar10", "digits"], "data_copies": ["JPEG copies", "", None]}
    runs = SOME.runs.assign(**columns)
    assert data_titles(runs) == "CIFAR-10; CIFAR-10, JPEG copies; scikit-learn digits"
    assert note_of_copies(runs) == " Trained on CIFAR-10, JPEG copies."
    assert note_of_copies(runs[1:]) == note_of_copies(SOME.runs) == ""


def test_a_caption_names_the_learning_rate_that_all_runs_share() -> None:
    for rates, note in (([0.05, None, 0.05], " Learning rate: 0.05."), ([0.05, 0.15], ""), ([None], ""), ([], "")):
        assert note_learning_rate(pd.DataFrame({"optim.lr": rates})) == note
    assert note_learning_rate(pd.DataFrame()) == ""


def test_a_caption_names_the_rate_that_the_schedule_for_large_batches_reaches() -> None:
    runs = pd.DataFrame(
        {"workers": [64, 16], "optim.lr": 0.1, "optim.batch_size": 128, "optim.schedule": "large_batch"}
    )
    peak = 0.1 * large_batch_factor(10, 300, epochs=300, batch_size=128, workers=64, milestones=[0.5])
    assert note_learning_rate(runs[:1]) == f" Learning rate after the warm-up: {peak:g}."
    assert note_learning_rate(runs) == " Learning rate after the warm-up: 0.1 × workers × batch size / 256."
    assert note_learning_rate(runs.assign(**{"optim.schedule": "constant"})) == " Learning rate: 0.1."
