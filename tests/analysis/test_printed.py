"""Tests the verdicts by the papers' own numbers: on invented cells, on the real ones, and as they were shipped."""

import math
import os
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest

from unlocked.analysis import claims, printed
from unlocked.analysis.printed import FIGURE_ONLY, MIXED, NOT_SUPPORTED, SUPPORTED
from unlocked.analysis.statistics import Evidence
from unlocked.errors import SettingError
from unlocked.items.cell import TableCell
from unlocked.items.frames import Frames
from unlocked.planning.plan import Plan
from unlocked.planning.schema import Part, Printed
from unlocked.report.sources import FIGURES, Sources

CELLS = [
    TableCell(item, {"data.name": data, "guess": guess, **more}, "accuracy", value)
    for item, data, guess, more, value in (
        ("table_2", "cifar10", "local", {"auxiliary": "cnn"}, "90.0"),
        ("table_2", "cifar10", "local", {"auxiliary": "linear"}, "48.0"),
        ("table_2", "cifar10", "random", {}, "50.0"),
        ("table_10", "fashion_mnist", "local", {"auxiliary": "cnn"}, "94.1"),
        ("table_10", "fashion_mnist", "random", {}, "90.1"),
        ("table_11", "fashion_mnist", "random", {}, "0.0"),
    )
]
LEAD = Part(
    statistic="mean_difference",
    arguments={
        "measure": "test_accuracy",
        "of": {"guess": "local"},
        "to": {"guess": "random"},
        "over": ["data.name", "guess", "auxiliary"],
    },
    above=0.0,
    printed=Printed(cells={"item": ["table_2", "table_10"]}),
)


def judge(part, cells=CELLS):
    return printed.judge_part(part, cells, *claims.get_bounds(part))


@pytest.fixture(scope="module")
def plan():
    return Plan("reduced", only=["claims_verdicts"])


@pytest.fixture(scope="module")
def findings(plan):
    return {
        (claim.id, name): judge(part, claim.cells)
        for claim in plan.claims.values()
        for name, part in claim.parts.items()
    }


def test_cells_are_paired_within_their_data_set():
    """A random guess has no auxiliary net, so it is compared with the guess of each. Other tables are ignored."""
    found = judge(LEAD)
    assert (found.effect, found.hold, found.pairs) == (pytest.approx((40 - 2 + 4) / 3), 2, 3)
    assert found.note == "table 2, table 10: CIFAR-10 19, Fashion-MNIST 4"


@pytest.mark.parametrize(("above", "verdict"), [(3.9, SUPPORTED), (4.0, MIXED), (5.0, MIXED), (19.0, NOT_SUPPORTED)])
def test_a_threshold_has_to_hold_on_every_data_set(above, verdict):
    """A large lead on one data set does not hide that the threshold refuses another."""
    assert judge(replace(LEAD, above=above)).verdict == verdict


def test_a_value_a_figure_or_nothing():
    kinds = (Printed(value=-0.5, source="table 2"), Printed(figure="figure 4"), Printed())
    found = [judge(replace(LEAD, printed=own)) for own in kinds]
    assert [(one.verdict, one.note) for one in found] == [
        (NOT_SUPPORTED, "table 2"),
        (FIGURE_ONLY, "figure 4"),
        ("", ""),
    ]


def test_wrong_entries_are_refused():
    with pytest.raises(SettingError, match=r"printed\.cells.*table_99"):
        judge(replace(LEAD, printed=Printed(cells={"item": "table_99"})))
    with pytest.raises(SettingError, match=r"printed: statistic.*mean_difference"):
        judge(replace(LEAD, statistic="difference"))
    with pytest.raises(SettingError, match=r"figure.*together with cells"):
        Printed(cells={"item": "table_2"}, figure="figure 4")
    with pytest.raises(SettingError, match="source"):
        Printed(value=0.0)
    with pytest.raises(SettingError, match=r"caveat.*limit"):
        replace(LEAD, caveat="with 16 workers")


def test_every_refusal_by_the_papers_own_numbers_is_acknowledged(plan, findings):
    """No threshold refuses a paper's own table unnoticed, and no entry acknowledges a refusal that does not occur."""
    refused = {key for key, found in findings.items() if found.verdict in (NOT_SUPPORTED, MIXED)}
    assert refused == {(name, part) for name, part in findings if plan.claims[name].parts[part].printed.refused}


def test_every_claim_of_a_paper_says_what_the_paper_prints(plan, findings):
    """Its source names a table or figure, and each deciding part has cells, a value or a figure."""
    for claim in plan.claims.values():
        if claim.config.kind == "published":
            assert "table" in claim.config.source or "figure" in claim.config.source
            assert all(findings[claim.id, name].verdict for name, part in claim.parts.items() if not part.limit)


@pytest.mark.parametrize(
    ("key", "hold", "pairs", "effect"),
    [
        (("A2", "accuracy_batch_norm"), 1, 1, 68.0 - 68.2),
        (("A7", "many"), 4, 4, (0.66 + 1.18 + 1.8 + 3.9) / 4),
        (("A12", "accuracy"), 1, 1, 94.6 - 93.38),
        (("B11", "local_guess"), 2, 12, (991.2 - 1024.0) / 12),
        (("B12", "one_guess"), 5, 6, (1.9 + 0.4 + 18.1 + 10.6 - 6.8 + 26.7) / 6),
    ],
)
def test_effects_in_the_papers_tables(findings, key, hold, pairs, effect):
    """The expected values are computed from the printed tables, without the code that pairs cells."""
    assert (findings[key].hold, findings[key].pairs, findings[key].effect) == (hold, pairs, pytest.approx(effect))


@pytest.mark.parametrize("scale", ["reduced", "photographs"])
def test_shipped_verdicts_are_those_of_todays_claims(scale, plan):
    """They have today's parts, thresholds and published effects. Ours follow from the shipped table of runs."""
    sources = Sources(plan if scale == "reduced" else Plan(scale, only=["claims_verdicts"]), Path(os.devnull), FIGURES)
    shipped = claims.read(sources.verdicts).set_index(["id", "part"])
    assert list(shipped.index) == [(claim.id, name) for claim in sources.plan.claims.values() for name in claim.parts]
    finals = sources.shipped_table[["status", "diverged", "test_accuracy", "train_loss"]]
    checked = 0
    for claim in sources.plan.claims.values():
        evidence = Evidence.of(claim.runs, Frames(finals, pd.DataFrame({"run": []})))
        for name, part in claim.parts.items():
            row = shipped.loc[claim.id, name]
            found = judge(part, claim.cells)
            assert (row["threshold"], row["printed_verdict"]) == (claims.format_threshold(part), found.verdict)
            assert row["printed_effect"] == pytest.approx(found.effect, rel=1e-5, nan_ok=True)
            if len(claim.runs) <= 60 and part.arguments.get("measure") in finals:  # more runs take too long
                effect, _ = claims.try_measuring_effect(part, evidence, claim.more_seeds)
                assert (row["effect"], row["n"]) == (pytest.approx(effect.value, rel=1e-5, nan_ok=True), effect.n)
                checked += not math.isnan(effect.value)
    assert checked > 10


def test_tables_from_before_the_published_columns_open(tmp_path):
    """They are read with empty cells there, and can be printed."""
    old = pd.read_csv(FIGURES / "reduced" / "claims" / "verdicts.csv").drop(columns=list(claims.LATER))
    old.to_csv(tmp_path / "verdicts.csv", index=False)
    rows = claims.read(tmp_path / "verdicts.csv")
    assert tuple(rows) == claims.COLUMNS
    assert list(rows["verdict"]) == list(old["verdict"])
    assert "in the paper" not in claims.as_text(rows)
    assert {cells[-1] for cells in claims.as_table(old.fillna({"reason": ""})).rows} == {"–"}
