"""Tests which setup gives a claim its verdict, and the table of accuracies at the papers' own setting."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from fakes import fake_record
from unlocked.items.agreement import rate_agreement
from unlocked.planning import shipped_files
from unlocked.planning.config import ROOT
from unlocked.record import load_model
from unlocked.report import overview, runs_table
from unlocked.report.accuracies import list_trainings
from unlocked.report.evidence import (
    NARROW_NETS,
    OWN_SETTING,
    EvidenceTable,
    gather_evidence,
    list_scales,
    plan_scale,
)
from unlocked.report.sources import Sources
from unlocked.report.templates import render_passage
from unlocked.store import archive, travel
from unlocked.store.weights import read_weights

SHIPPED_RUN = "global-local-weight-linear-b16-w0.5-s0-a8ad9342"


def gather(folder):
    return gather_evidence(list_scales(Sources(plan_scale("photographs"), folder / "results", folder)))


@pytest.fixture(scope="module")
def shipped(tmp_path_factory):
    return gather(tmp_path_factory.mktemp("nothing"))


@pytest.fixture(scope="module")
def training(shipped):
    return next(training for training in shipped.trainings if training.record.run_id == SHIPPED_RUN)


def test_what_needs_no_training_is_not_called_reproduced(shipped):
    computed = {name for name, finding in shipped.findings.items() if finding.verdict == "only computed or simulated"}
    assert computed == {"A5", "A13", "A14"}


def test_the_ring_is_judged_on_seeds_that_no_earlier_setup_had(shipped):
    for one in shipped.findings["A2"].comparisons:
        assert one.setting == NARROW_NETS
        assert [observation.seed for observation in one.part["compared"]] == [3, 4, 5]
    assert {"A2", "A7"} <= {*shipped.list_judged_on_narrow_nets()}
    assert {"A5", "A13", "A14"}.isdisjoint(shipped.list_judged_on_narrow_nets())


def read_claims(evidence):
    lines = render_passage("claims", evidence=evidence).split("\n|")[1:]
    return {line.split("**")[1]: line for line in lines if "**" in line}


def test_claims_are_in_order_and_show_their_effects_so_far(shipped):
    lines = read_claims(shipped)
    assert list(lines) == sorted(lines, key=lambda name: (name[0], int(name[1:])))
    assert "−0.575" in lines["B11"]
    for name, finding in shipped.findings.items():
        assert all(one.part["interval"] in lines[name] for one in finding.so_far)


def test_the_shipped_narrow_nets_and_full_size_runs_do_not_disagree(shipped):
    assert [name for name, finding in shipped.findings.items() if finding.disagreements] == []


@pytest.mark.parametrize(("seeds", "setting"), [(0, NARROW_NETS), (1, OWN_SETTING)])
def test_runs_at_the_papers_setting_decide_whatever_they_show(tmp_path, seeds, setting):
    """One pair is enough. Its fake runs have the same accuracy, so they do not show the claimed difference."""
    plan = plan_scale("paper")
    for name in {name for cell in plan.claims["B8"].cells[:2] for name in cell.possible[:seeds]}:
        fake_record(plan.possible_runs[name], tmp_path / "results", ["test_accuracy"])
    evidence = gather(tmp_path)
    finding = evidence.findings["B8"]
    assert finding.setting == setting
    assert (finding.verdict == "reproduced") == (setting == NARROW_NETS)
    disagreeing = [(one.setting, one.verdict) for one in finding.disagreements]
    assert disagreeing == [(NARROW_NETS, "reproduced")] * seeds
    assert all(one.part["interval"] in read_claims(evidence)["B8"] for one in finding.disagreements)
    scales = {sources.plan.scale.name: sources for sources in evidence.scales}
    readme = render_passage("standing", evidence=evidence, scales=scales, rate_agreement=rate_agreement)
    listed = [line for line in readme.splitlines() if finding.claim.config.claim.rstrip(".") in line]
    assert len(listed) == seeds
    assert all(finding.verdict in line and NARROW_NETS in line for line in listed)


def test_the_shipped_training_is_the_published_cell_and_misses_it(training):
    assert (training.cell.value, round(training.percent, 1), training.verdict) == ("78.5", 83.3, "missed")
    assert SHIPPED_RUN in training.cell.runs
    assert not training.differences


def test_a_further_packed_run_gets_a_row_and_a_curve(tmp_path):
    plan = plan_scale("paper")
    cell = next(cell for cell in plan.item("forward_gradient_table_8").cells if cell.value == "49.6")
    fake_record(plan.possible_runs[cell.possible[1]], tmp_path / "results", ["test_accuracy"])
    recorded = Sources(plan, tmp_path / "results", tmp_path / "figures")
    runs_table.write(recorded, tmp_path / "figures" / "paper" / "runs.csv")
    shutil.rmtree(tmp_path / "results")
    trainings = list_trainings(Sources(plan, tmp_path / "results", tmp_path / "figures"))
    text = render_passage("accuracies", evidence=EvidenceTable([], {}, trainings))
    assert "|*49.6 ± 0.9*|50.0|met|1|0|" in text
    assert "|*78.5 ± 0.3*|83.3|missed|0|4|" in text
    assert "|*83.5 ± 0.4*|83.7|met|0|0|" in text
    assert "|*93.0 ± 0.4*|93.0|met|0|6|" in text
    assert "|*49.6 ± 0.9*|49.4|met|0|6|" in text
    assert {"78.5", "49.6"} <= {*overview.list_training_points(trainings)["published"]}


def test_a_run_in_bfloat16_stands_beside_the_one_in_float32_and_is_named(tmp_path):
    plan = plan_scale("paper", precision="bfloat16")
    cell = next(cell for cell in plan.item("forward_gradient_table_8").cells if cell.value == "49.6")
    fake_record(plan.possible_runs[cell.possible[0]], tmp_path / "results", ["test_accuracy"])
    evidence = gather_evidence(list_scales(Sources(plan_scale("paper"), tmp_path / "results", tmp_path / "figures")))
    first, second = (line for line in render_passage("accuracies", evidence=evidence).splitlines() if "*49.6" in line)
    assert "|49.4|met|" in first
    assert second.endswith("|50.0 in bfloat16|met|0|0|0.5 min, CPU|")


def test_an_unfinished_run_is_shown_with_its_restarts_and_not_judged(training):
    record = training.record
    legs = [{"steps": [at, at + 39], "from_small_state": at > 390, "device": None} for at in (0, 390, 585, 7800)]
    summary = record.summary | {
        "status": "unfinished",
        "counts": {"gradients": 40 * 390 + 200},
        "provenance": record.summary["provenance"] | {"legs": legs},
    }
    history = record.history.query("epoch <= 40").assign(value=0.785)
    begun = replace(training, record=replace(record, summary=summary, history=history))
    text = render_passage("accuracies", evidence=EvidenceTable([], {}, [begun]))
    assert "|78.5 at epoch 40 of 100|unfinished|0|2|" in text
    assert "0 met and 0 missed" in text
    assert begun.record.restarts == [1.5, 20]
    assert overview.list_training_points([begun]).empty


def test_the_shipped_weights_are_those_of_the_shown_run_in_half_precision(training, tmp_path):
    pack = shipped_files.WEIGHTS / "paper.zip"
    assert travel.restore_runs(pack, tmp_path)[SHIPPED_RUN] == travel.RESTORED
    (record,) = (record for record in archive.read_as_trained(pack, tmp_path) if record.run_id == SHIPPED_RUN)
    assert runs_table.digest_history(record.history) == runs_table.digest_history(training.record.history)
    assert len(record.series("test_accuracy")) == record.run["optim.epochs"] == 100
    weights, _ = read_weights(record.folder / "model.safetensors")
    assert {tensor.dtype for tensor in weights.values() if tensor.dim() > 1} == {torch.float16}
    logits = load_model(record.folder)(torch.zeros(2, 3, 32, 32))
    assert logits.shape == (2, 10)
    assert logits.isfinite().all()


def test_the_manual_evaluates_this_run():
    for page in ("long_runs.md", "artifact.md"):
        assert f"evaluate {SHIPPED_RUN} " in Path(ROOT, "docs", page).read_text()
