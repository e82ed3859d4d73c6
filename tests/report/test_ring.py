"""Tests the manual's table of the claims on the large ring."""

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
            assert f"|{part['threshold']}|not run|{part['interval']}: {part['verdict']}|" in table


def test_the_closed_gap_is_the_mean_of_the_seeds_shares(sources):
    runs = sources.with_settings(sources.runs_of(sources.plan.item("acid_figure_1")))
    loss = runs.pivot_table("train_loss", "seed", ["method", "rate"])
    left = (loss["acid", 1] - loss["baseline", 2]) / (loss["baseline", 1] - loss["baseline", 2])
    assert f"|100|{100 - 100 * left.mean():.3g} [" in tabulate(sources, "acid_figure_1")


def test_a_seed_that_lacks_a_method_does_not_count(sources, monkeypatch):
    gather = Sources.gather
    monkeypatch.setattr(Sources, "gather", lambda own, names: gather(own, names[1:]))
    table = tabulate(sources, "acid_figure_1")
    assert table.count(claims.FEW_SEEDS) == 4
    assert "|seeds||2|" in table


@pytest.mark.parametrize("name", _ring.CLAIMS)
def test_a_setup_judges_a_whole_claim_as_the_verdicts_do(sources, name):
    parts = _ring.judge_deciding_parts(sources.plan.claims[name], _ring.gather_evidence(sources, "acid_figure_1"))
    shipped = claims.read(sources.verdicts).set_index("id").loc[name, "claim_verdict"]
    assert {part["claim_verdict"] for part in parts} == {*shipped}
