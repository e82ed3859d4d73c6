"""Tests the manual's table of the claims on the large ring."""

import re

import pytest

from scales import read_plan
from unlocked.analysis import claims
from unlocked.report import _ring
from unlocked.report.sources import FIGURES, Sources


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return Sources(read_plan("photographs"), tmp_path_factory.mktemp("nothing"), FIGURES)


def tabulate(sources, *items):
    return _ring.tabulate_setups(sources.plan.claims, {item: _ring.gather_evidence(sources, item) for item in items})


def test_the_scale_model_has_the_shipped_verdicts_beside_a_setup_without_runs(sources):
    table = tabulate(sources, "acid_small_images", "acid_figure_1")
    deciding = claims.read(sources.verdicts).query("id in ['A2', 'A7'] and not limit")
    assert len(deciding) == 4
    for parts in claims.by_claim(deciding):
        for part in parts:
            assert f"|{part['threshold']}|not run|{part['interval']}, 3 seeds: {part['verdict']}|" in table


def test_the_closed_gap_is_the_mean_of_the_seeds_shares(sources):
    runs = sources.with_settings(sources.runs_of(sources.plan.item("acid_figure_1")))
    loss = runs.pivot_table("train_loss", "seed", ["method", "rate"])
    left = (loss["acid", 1] - loss["baseline", 2]) / (loss["baseline", 1] - loss["baseline", 2])
    assert f"|100|{100 - 100 * left.mean():.3g} [" in tabulate(sources, "acid_figure_1")


@pytest.mark.parametrize(
    ("lacking", "seeds"),
    [("baseline-ring-n64-r1", "22332"), ("baseline-ring-n64-r2", "33222"), ("acid-ring-n64-r1", "22222")],
)
def test_a_seed_counts_in_the_rows_whose_methods_it_has(sources, monkeypatch, lacking, seeds):
    gather = Sources.gather
    missing = next(name for name in sources.plan.item("acid_figure_1").runs if name.startswith(lacking))
    monkeypatch.setattr(Sources, "gather", lambda own, names: gather(own, [name for name in names if name != missing]))
    table = tabulate(sources, "acid_figure_1")
    assert re.findall(r", (\d) seeds", table) == [*seeds]
    assert table.count("seeds: ") == table.count("3 seeds: ") == seeds[:4].count("3")


@pytest.mark.parametrize("name", _ring.CLAIMS)
def test_a_setup_judges_a_whole_claim_as_the_verdicts_do(sources, name):
    parts = _ring.judge_deciding_parts(sources.plan.claims[name], _ring.gather_evidence(sources, "acid_figure_1"))
    shipped = claims.read(sources.verdicts).set_index("id").loc[name, "claim_verdict"]
    assert {part["claim_verdict"] for part in parts} == {*shipped}
