"""Tests studies: their files, the fairness of their tuning, their tables, and whole calls from an empty folder."""

import contextlib
import itertools
import json
import math
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import scipy.stats
import torch
import yaml
from PIL import Image

import flow
from fakes import fake_record, wandb_here
from scales import read_plan
from unlocked import registry
from unlocked.errors import SettingError
from unlocked.gossip import rules
from unlocked.items.frames import Frames
from unlocked.planning.selection import select_cells
from unlocked.report.sources import Sources
from unlocked.report.study import Results
from unlocked.report.study_figures import draw_curves
from unlocked.report.study_pages import write_results, write_texts
from unlocked.store import record
from unlocked.tracking.study import upload_report, write_report
from unlocked.training import runner
from unlocked.vision import models
from unlocked.workflow.choice import choose_work
from unlocked.workflow.setup import read_setup

GOSSIP = {
    "like": "acid_table_4 method=acid graph=ring workers=16",
    "settings": {"optim.epochs": 1, "evaluation.points": 2, "workers": 4},
    "methods": {"theirs": {}, "ours": {"method": "baseline"}},
    "tune": {"optim.lr": [0.01, 0.1, 1.0]},
    "seeds": [0, 1, 2],
}
ODD_NAMES = ["=1+1", "_50% $x^$ & <b>|", r"[a](b) \input{c}"]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def set_up(study, **config):
    Path("mine.yaml").write_text(yaml.safe_dump(study, sort_keys=False))
    return read_setup({"study": "mine.yaml", **config})


def call(*words):
    done = flow.finish([sys.executable, "-m", "unlocked", "study", *words, "--cores", "2"], Path.cwd())
    assert done.returncode == 0, done.stderr
    return done


def load_runs():
    return record.to_frames(record.load(path.parent) for path in Path("results").glob("*/*/*/summary.json")).runs


def compile_page(folder):
    """Return the text of a study's page, or None without LaTeX."""
    if not (shutil.which("pdflatex") and shutil.which("pdftotext")):
        return None
    subprocess.run(["pdflatex", "-halt-on-error", "page"], cwd=folder, check=True, capture_output=True)
    return subprocess.check_output(["pdftotext", "-layout", "page.pdf", "-"], cwd=folder, text=True)


def read_settings(results):
    return str(write_texts(results)[1])


def invent_results(study, measure):
    return Results(study, invent_frames(study, measure))


def invent_frames(study, measure):
    """Return all runs, whose accuracies are `measure(run)`; NaN diverges, and None is unfinished."""
    values = {name: value for name, run in study.runs.items() if (value := measure(run)) is not None}
    runs = pd.DataFrame({"test_accuracy": pd.Series(values, dtype=float)})
    history = runs.rename_axis("run").reset_index().melt("run", var_name="metric").assign(step=1, epoch=1.0, index=-1)
    history["virtual_time"] = 1.0
    return Frames(runs.assign(diverged=runs["test_accuracy"].isna()), history)


@pytest.mark.parametrize(
    ("mistake", "named"),
    [
        ({"sedes": [0]}, "sedes"),
        ({"like": "acid_table_44"}, "like"),
        ({"like": "acid_table_4 method=acid"}, "like"),
        ({"like": "acid_table_4 workers=17"}, "workers"),
        ({"scale": "huge"}, "scale"),
        ({"plugins": ["absent.py"]}, "absent.py"),
        ({"methods": {}}, "methods"),
        ({"methods": {True: {}}}, "methods"),
        ({"methods": {"ours": "baseline"}}, "methods.ours"),
        ({"methods": {"ours": {"method": "mine"}}}, "methods.ours.method"),
        ({"methods": {"theirs": {}, "ours": {"method": "acid"}}}, "methods.ours"),
        ({"methods": {"ours": {"optim.lr": 0.3}}}, "methods.ours.optim.lr"),
        ({"methods": {"ours": {"seed": 3}}}, "methods.ours.seed"),
        ({"baseline": "best"}, "baseline"),
        ({"settings": {"optim.epoch": 1}}, "optim.epoch"),
        ({"settings": {"data.validation": 0.1}}, "data.validation"),
        ({"vary": {"rate": [1, 2], "strength": [1, 2]}}, "vary"),
        ({"vary": {"workers": [4, 8]}}, "workers"),
        ({"tune": {"lr": [0.1]}}, "optim.lr"),
        ({"tune": {"optim.lr": 0.1}}, "tune.optim.lr"),
        ({"tune": {"optim.lr": [0.1, "1e-1"]}}, "tune.optim.lr"),
        ({"tune": {"optim.lr": [0.1, -1]}}, "tune.optim.lr"),
        ({"tune": {"strength": [0.5, 1]}}, "strength"),
        ({"tune": {}, "validation": 0.1}, "validation"),
        ({"validation": 0.999}, "batch_size"),
        ({"seeds": [0, 0]}, "seeds"),
        ({"settings": {"strength": 0.5}, "methods": {"ours": {"method": "baseline"}}}, "settings.strength"),
        ({"settings": {"rate": 2}, "methods": {"a": {"rate": 1}, "b": {"rate": 3}}}, "settings.rate"),
        ({"seeds": [0, 100]}, "tuning_seeds"),
        ({"seeds": [*range(200, 2200)]}, "10,000"),
        ({"tune": {f"optim.{key}": [*range(1, 101)] for key in ("lr", "clip", "weight_decay")}}, "10,000"),
        ({"methods": {"ours": {"tune": {"strength": 0.5}}}}, "methods.ours.tune.strength"),
        ({"methods": {"ours": {"method": "baseline", "tune": {"strength": [0.5]}}}}, "methods.ours.tune.strength"),
        ({"methods": {"ours": {"rate": 2, "tune": {"rate": [1, 2]}}}}, "methods.ours.rate"),
        ({"measures": ["test_acuracy"]}, "test_accuracy"),
        ({"measures": ["step_seconds"]}, "measures"),
        ({"measures": ["bytes_to_target"]}, "target"),
        ({"target": {"test_accuracy": 90}}, "target"),
        ({"measures": ["bytes_to_target"], "target": {"test_accuracy": 0.9}}, "percentage"),
        ({"curves": {"test_accuracy": "weeks"}}, "curves.test_accuracy"),
        ({"published": True}, "scale: paper"),
    ],
)
def test_a_mistake_gets_one_line(mistake, named):
    with pytest.raises(SettingError, match=re.escape(named)) as refusal:
        set_up(GOSSIP | mistake)
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize("config", [{"cells": "acid_table_4"}, {"reuse": "shipped"}, {"again": False}])
def test_no_setting_of_the_papers_is_ignored(config):
    with pytest.raises(SettingError, match=next(iter(config))):
        set_up(GOSSIP, **config)


def test_the_images_of_the_tuning_are_never_the_test_set():
    with pytest.raises(SettingError, match=r"data\.validation"):
        set_up(GOSSIP, set="acid.training.data.validation=0.2")


@pytest.mark.parametrize("entry", ["vary", "tune", "methods"])
def test_a_given_setting_outlasts_the_one_from_which_it_is_derived(entry):
    file = {"like": "forward_gradient_table_3 published=88.9", "settings": {"averaged": True}, "methods": {"a": {}}}
    change = {"a": {"space": "activity"}} if entry == "methods" else {"space": ["activity"]}
    study = set_up(file | {entry: change}).plan.study
    assert {(run.space, run.averaged) for run in study.runs.values()} == {("activity", True)}


def test_the_table_of_settings_has_those_of_the_runs():
    """Without `space`, which `like` has and backpropagation lacks."""
    file = {"like": "forward_gradient_table_3 published=88.9", "methods": {"a": {"guess": "global"}}}
    settings = read_settings(invent_results(set_up(file).plan.study, lambda _: 0.5))
    assert "target = global" in settings
    assert "space" not in settings


def test_the_fullest_caption_has_120_words_and_no_raw_key():
    settings = {"data.train_limit": 999, "data.size": 4, "model.width": 0.5, "clock.bandwidth": 1e5, "wait": True}
    file = GOSSIP | {"settings": settings, "vary": {"workers": [*range(4, 14)]}, "tune": {"optim.clip": [1, 2]}}
    file |= {"measures": ["time_to_target"], "target": {"worker_test_accuracy_mean": 55}}
    study = set_up(file).plan.study
    frames = invent_frames(study, lambda run: 0.5 + run.seed / 10)
    runs = frames.runs.assign(
        data_checksum="a", data_copies="", **{"data.name": "cifar10", "clock.gradient_seconds": 1}
    )
    runs.loc[study.arms[0].candidates[0].runs[0], ["data_checksum", "data_copies"]] = "b", "JPEG copies"
    captions, _ = write_texts(Results(study, Frames(runs, frames.history.assign(metric="worker_test_accuracy_mean"))))
    assert ">" in captions["table"]
    assert "0.1 MB/s" in captions["table"]
    for caption in captions.values():
        assert len(caption.split()) <= 120
        assert not re.search(r"[a-z][._][a-z]|=", caption)


def test_runs_on_another_copy_of_the_data_are_neither_averaged_nor_paired():
    study = set_up(GOSSIP | {"tune": {}}).plan.study
    frames = invent_frames(study, lambda run: 0.5 + run.seed / 10)
    odd = study.arms[0].candidates[0].runs[0]
    runs = frames.runs.assign(data_checksum="a", data_copies="", **{"data.name": "cifar10"})
    runs.loc[odd, ["data_checksum", "data_copies"]] = "b", "JPEG copies"
    results = Results(study, Frames(runs, frames.history))
    assert results.numbers[["test_accuracy", "seeds", "pairs"]].round(6).to_numpy().tolist() == [[65, 2, 0], [60, 3, 2]]
    assert results.numbers["difference"][1] == 0
    assert odd in read_settings(results)


@pytest.mark.parametrize("name", ["table.tex", "table.csv", "tuning.png"])
def test_a_users_file_is_not_replaced(name):
    Path("mine").mkdir()
    Path("mine", name).write_text("mine")
    with pytest.raises(SettingError, match=name):
        set_up(GOSSIP)


def test_a_study_that_no_longer_tunes_deletes_only_its_own_figure():
    write_results(invent_results(set_up(GOSSIP).plan.study, lambda _: 0.5), Path("mine"))
    Path("mine/tuning.tex").write_text("mine")
    untuned = invent_results(set_up(GOSSIP | {"tune": {}}).plan.study, lambda _: 0.5)
    write_results(untuned, Path("mine"))
    Path("mine/tuning.csv").write_text("mine")
    write_results(untuned, Path("mine"))
    assert sorted(path.name for path in Path("mine").glob("tuning.*")) == ["tuning.csv", "tuning.tex"]


@pytest.mark.parametrize("finished", [0, 1, 4, 6, 7, 24])
def test_any_state_of_a_study_is_drawn_and_reported(finished):
    study = set_up(GOSSIP).plan.study
    done = [*dict.fromkeys([*study.trials, *study.runs])][:finished]
    results = invent_results(study, lambda run: 0.5 if run.id in done else None)
    write_results(results, Path("mine"))
    write_report(results, "", Path("mine"))
    assert ("unfinished" in Path("mine/table.md").read_text()) == (finished < 24)
    assert json.loads(Path("mine/wandb_report.json").read_text())
    set_up(GOSSIP)  # which knows these files as its own


@pytest.mark.slow
def test_a_dry_run_says_the_runs_in_a_few_lines():
    set_up(GOSSIP)
    done = call("mine.yaml", "-n")
    assert len((done.stdout + done.stderr).splitlines()) <= 5
    assert re.search(r"\b6 runs to tune and 6 to compare", done.stderr)


@pytest.mark.slow
@pytest.mark.long
def test_a_failed_upload_costs_no_table(monkeypatch):
    monkeypatch.setenv("HOME", str(Path.cwd()))
    monkeypatch.delenv("WANDB_API_KEY", raising=False)
    set_up(GOSSIP | {"tune": {}, "seeds": [0], "methods": {"ours": {}}})
    words = ["study", "mine.yaml", "--cores", "1", "--config", "wandb_upload=true", "keep_weights=true"]
    done = flow.finish([sys.executable, "-m", "unlocked", *words], Path.cwd())
    assert done.returncode
    assert "nothing was uploaded" in done.stderr
    assert "nanobind" not in done.stderr
    assert pd.read_csv("mine/table.csv")["seeds"].tolist() == [1]


def test_the_command_line_comes_before_the_file():
    study = set_up(GOSSIP | {"scale": "photographs"}, scale="quick", set="seeds=[7]").plan.study
    assert {(run.scale, run.seed) for run in study.runs.values()} == {("quick", 7), ("quick", 100)}


def test_a_sheet_is_found_beside_the_study():
    Path("project").mkdir()
    for path, epochs in (("project/own.csv", 50), ("own.csv", 1)):
        Path(path).write_text(f"cells,seeds,workers,data.name,optim.epochs\n{GOSSIP['like']},0,16,digits,{epochs}\n")
    Path("project/mine.yaml").write_text(yaml.safe_dump(GOSSIP | {"scale": "own.csv", "settings": {}}))
    assert {run.optim.epochs for run in read_setup({"study": "project/mine.yaml"}).plan.runs.values()} == {50}


def test_a_method_that_lacks_the_varied_setting_is_trained_once():
    study = set_up(GOSSIP | {"methods": {"a": {"method": "allreduce"}, "b": {}}, "vary": {"rate": [1, 2]}}).plan.study
    runs = {(arm.method, arm.column): arm.candidates for arm in study.arms}
    assert runs["a", 1] == runs["a", 2]
    assert runs["b", 1] != runs["b", 2]


def test_the_validation_set_chooses_and_seeds_are_paired():
    validation = {"acid": {0.01: 0.5, 0.1: 0.7, 1.0: math.nan}, "baseline": {0.01: 0.8, 0.1: 0.7, 1.0: 0.6}}
    tested = {"acid": [0.50, 0.70, 0.90], "baseline": [0.52, 0.71, 0.93]}

    def measure(run):
        if run.data.validation:
            return validation[run.method][run.optim.lr]
        return 1.0 if run.optim.lr == 1 else tested[run.method][run.seed]  # the test set prefers another rate

    theirs, ours = invent_results(set_up(GOSSIP).plan.study, measure).numbers.to_dict("records")
    assert [(row["optim.lr"], row["optim.lr at edge"]) for row in (theirs, ours)] == [(0.1, False), (0.01, True)]
    assert (theirs["test_accuracy"], theirs["deviation"]) == pytest.approx((70, 20))
    interval = scipy.stats.ttest_rel(tested["baseline"], tested["acid"]).confidence_interval()
    assert (ours["difference_low"], ours["difference_high"]) == pytest.approx(100 * np.array(interval))


@pytest.mark.parametrize(
    ("measures", "curves", "best"),
    [
        (["bytes_to_target"], [(91, 92, 93), (0, 0, 99), (0, 0, 89)], 0),  # not the most accurate
        (["bytes_to_target"], [(0, 0, 89), (0, 0, 90), (0, 0, 88)], 1),  # a miss ranks lower, however cheap
        (["bytes_to_target"], [(0, 0, 70), (0, 0, 80), (0, 85, 60)], 2),  # of misses, the nearest
        (["bytes_to_target"], [(95, 95, math.nan), (0, 0, 10), (0, 0, 5)], 1),  # diverged is out
        (["epochs_to_target"], [(0, 91, 91), (0, 91, 95), (0, 0, 99)], 1),  # of equally quick ones, the better
        (["test_accuracy", "bytes_to_target"], [(91, 92, 93), (0, 0, 99), (0, 0, 89)], 1),
        (["test_loss", "bytes_to_target"], [(91, 92, 93), (0, 0, 99), (0, 0, 89)], 2),
    ],
)
def test_the_tuning_serves_the_first_measure(measures, curves, best):
    """A larger rate sends more bytes, and has a smaller loss. The test set prefers the last rate."""
    rates = [0.01, 0.1, 1.0]
    study = set_up(GOSSIP | {"measures": measures, "target": {"test_accuracy": 90}}).plan.study
    runs, rows = {}, []
    for name, run in study.runs.items():
        curve = curves[rates.index(run.optim.lr)] if run.data.validation else [99 * run.optim.lr] * 3
        traffic = [[step, step, round(100 * step * run.optim.lr)] for step in (1, 2, 3)]
        runs[name] = {"test_accuracy": curve[-1] / 100, "test_loss": 1 / run.optim.lr, "counts.traffic": traffic}
        rows += [(name, step, step, value / 100) for step, value in enumerate(curve, 1)]
    runs = pd.DataFrame(runs.values(), runs).assign(diverged=lambda runs: runs["test_accuracy"].isna())
    history = pd.DataFrame(rows, columns=["run", "step", "epoch", "value"])
    results = Results(study, Frames(runs, history.assign(metric="test_accuracy", index=-1, virtual_time=1.0)))
    assert results.numbers["optim.lr"].tolist() == [rates[best]] * 2


def test_a_measure_of_the_machine_does_not_tune():
    file = {"like": "forward_gradient_table_3 published=88.9", "methods": {"a": {}}, "tune": {"optim.lr": [0.1, 1]}}
    study = set_up(file | {"measures": ["step_seconds"]}).plan.study
    frames = invent_frames(study, lambda run: run.optim.lr)
    frames = frames.assign(gradient_seconds=frames.runs["test_accuracy"])
    assert Results(study, frames).numbers["optim.lr"].tolist() == [1]


def test_a_method_tunes_its_own_settings_and_its_trials_are_counted():
    methods = {"theirs": {"method": "baseline"}, "ours": {"tune": {"strength": [0.25, 0.5, 1], "optim.lr": [0.3, 3]}}}

    def measure(run):
        return 1 - abs(run.get("strength", 0) - 0.5) - abs(run.optim.lr - 0.1) / 10

    numbers = invent_results(set_up(GOSSIP | {"methods": methods}).plan.study, measure).numbers
    assert numbers[["trials", "optim.lr"]].to_numpy().tolist() == [[3, 0.1], [6, 0.3]]
    assert numbers["strength"].dropna().to_dict() == {1: 0.5}


@pytest.mark.parametrize("scale", ["quick", "photographs", "paper"])
@pytest.mark.parametrize("paper", ["acid", "forward_gradient"])
def test_any_method_follows_any_cell(scale, paper):
    methods = {
        "acid": [{"method": "allreduce"}, *({"method": name, "graph": "ring"} for name in ("baseline", "acid"))],
        "forward_gradient": [
            {"target": "global", "guess": "global"},
            {"target": "local", "guess": "local", "auxiliary": "cnn"},
            *({"target": "global", "guess": guess, "space": "weight"} for guess in ("local", "ntk", "random")),
        ],
    }[paper]
    plan = read_plan(scale)
    cells = ((one.item.name, plan.possible_runs[one.runs[0]]) for one in select_cells(plan, paper))
    kinds = {(item, *map(run.get, ("method", "target", "guess", "span"))): (item, run) for item, run in cells}
    for item, run in kinds.values():
        for changes in methods:
            changed = plan.change_run(run, changes, item)
            assert ({key: changed[key] for key in changes}, changed.optim) == (changes, run.optim)


def test_published_values_stand_beside_the_rows_that_are_their_experiments():
    methods = {"all-reduce": {}, "acid": {"method": "acid", "graph": "ring"}}
    methods["weaker"] = methods["acid"] | {"strength": 0.5}
    file = {"like": "acid_table_4 method=allreduce workers=64", "scale": "paper", "published": True, "methods": methods}
    results = invent_results(set_up(file | {"tune": {"optim.lr": [0.03, 0.3]}}).plan.study, lambda _: None)
    assert [row[3] for row in results.tabulate()["blocks"][""]] == ["92.8 ± 0.2", "93.08 ± 0.20", "–"]


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """Three seeds of two methods, with the function that reads them for other entries of the file."""
    methods = {"gossip": {}, "all-reduce": {"method": "allreduce"}}
    settings = {"optim.epochs": 2, "evaluation.points": 8, "workers": 4, "optim.warmup_epochs": 0.5, "optim.lr": 0.1}
    file = GOSSIP | {"methods": methods, "tune": {}, "settings": settings}
    with contextlib.chdir(tmp_path_factory.mktemp("trained")):
        setup = set_up(file, wandb="disabled")
        runner.train([*setup.plan.runs.values()], setup.results)
        frames = Sources(setup.plan, setup.results, setup.figures).frames
    return lambda **entries: Results(set_up(file | entries).plan.study, frames)


def test_the_way_to_a_target_is_that_to_the_first_evaluation_beyond_it(trained):
    costs = ["gradients", "communications", "bytes", "time"]
    results = trained(measures=[f"{cost}_to_target" for cost in costs], target={"test_accuracy": 50})
    history = results.frames.history.pivot(index=["run", "step"], columns="metric", values="value").reset_index()
    firsts = history[history["test_accuracy"] >= 50].groupby("run").first().groupby(results.frames.runs["method"])
    gossip, allreduce = results.numbers["gradients_to_target"]
    assert [gossip, allreduce] == pytest.approx(firsts["step"].mean().tolist())
    assert results.numbers["time_to_target"].tolist() == pytest.approx(firsts["virtual_seconds"].mean().tolist())
    pairs = results.numbers["communications_to_target"]
    assert pairs.tolist() == [pytest.approx(gossip / 2, rel=0.3), pytest.approx(allreduce * 3 / 4)]
    parameters = sum(map(torch.numel, models.build("mlp", classes=10, channels=1, size=8).parameters()))
    assert results.numbers["bytes_to_target"].tolist() == pytest.approx(pairs * 2 * 4 * parameters / 1e6)


def test_a_run_that_misses_the_target_is_not_dropped(trained):
    best = trained().frames.select(method="acid").rows("test_accuracy").groupby("run")["value"].max()
    results = trained(measures=["epochs_to_target"], target={"test_accuracy": float(best.max())})
    row = results.numbers.filter(like="epochs_to_target").rename(columns=lambda name: name.partition(" ")[2]).iloc[0]
    assert math.isnan(row[""])
    assert row["missed"] == (best < best.max()).sum() > 0
    assert 2 * row["missed"] / 3 < row["more_than"] <= 2
    assert results.tabulate()["blocks"][""][0][1].startswith(">")
    never = trained(measures=["epochs_to_target"], target={"train_loss": 1e-9})
    assert [row[1:] for row in never.tabulate()["blocks"][""]] == [["not reached", "–"]] * 2


def test_the_rates_are_those_that_applied(trained):
    results = trained()
    assert results.numbers["last_rate"].tolist() == pytest.approx([0.1 * 4 * 8 / 256 / 100] * 2)
    assert results.frames.runs["learning_rate"].dropna().tolist() == pytest.approx([0.000125] * 3)
    assert "0.000125" in read_settings(results)


def test_every_recorded_metric_is_a_measure_and_can_be_drawn(trained):
    metrics = sorted({*trained().frames.history["metric"]})
    results = trained(measures=metrics, curves={"train_loss": ["time", "bytes"], "test_loss": "gradients"})
    runs = results.frames.runs
    assert results.numbers["test_loss"].tolist() == pytest.approx(runs.groupby("method")["test_loss"].mean().tolist())
    write_results(results, Path("mine"))
    assert pd.read_csv("mine/curves.csv")[["time", "bytes", "gradients"]].count().tolist() == [16] * 3
    compile_page("mine")


@pytest.fixture(scope="module")
def on_a_slow_link(tmp_path_factory):
    """The example's rule and two others on a ring of 4, where a gradient takes 0.01 s and the weights 0.3588 s."""
    settings = {"workers": 4, "optim.epochs": 2, "evaluation.points": 2, "clock.bandwidth": 1e5, "clock.latency": 0}
    settings |= {"clock.law": "constant", "clock.gradient_seconds": 0.01}
    methods = {"ours": {"method": "share"}, "all-reduce": {"method": "allreduce"}, "hurried": {"wait": False}}
    file = GOSSIP | {
        "methods": methods,
        "tune": {},
        "settings": settings,
        "seeds": [0],
        "target": {"test_accuracy": 50},
    }
    file |= {
        "measures": ["time_to_target", "bytes_to_target", "gradients_to_target"],
        "curves": {"test_accuracy": "time"},
    }
    with contextlib.chdir(tmp_path_factory.mktemp("slow")):
        runpy.run_path(flow.ROOT / "examples" / "my_share.py")
        setup = set_up(file, wandb="disabled")
        runner.train([*setup.plan.runs.values()], setup.results)
        results = Results(setup.plan.study, Sources(setup.plan, setup.results, setup.figures).frames)
    del rules.RULES["share"], registry.ORIGINS["gossip rule", "share"]
    return results


def test_the_seconds_of_a_cell_follow_from_its_bytes(on_a_slow_link):
    ours, allreduce, hurried = on_a_slow_link.numbers.to_dict("records")
    # A message has a seed and 897 weights. Each of the 4 links is busy from the first gradient to the last.
    message = 8 + 4 * 897
    rounds = ours["bytes_to_target"] * 1e6 / (4 * message)
    assert rounds == pytest.approx(round(rounds))
    assert ours["time_to_target"] == pytest.approx(0.01 + rounds * message / 1e5 + 0.01)
    steps = allreduce["gradients_to_target"] / 4
    assert allreduce["time_to_target"] == pytest.approx(0.01 * steps + allreduce["bytes_to_target"] * 1e6 / 4 / 1e5)
    assert hurried["time_to_target"] == pytest.approx(0.01 * hurried["gradients_to_target"] / 4, abs=0.01)


def test_a_rate_that_the_link_does_not_allow_is_in_the_table(on_a_slow_link, trained):
    assert on_a_slow_link.numbers["reached_rate"][2] == pytest.approx(2 / 89)  # two rounds of 0.3588 s in 0.89 s
    assert [row[-1] for row in on_a_slow_link.tabulate()["blocks"][""]][1:] == ["–", "0.022 of 1"]
    assert len(trained().tabulate()["header"]) == 3


def test_a_slow_method_leaves_room_for_the_others(on_a_slow_link, trained):
    scales = [draw_curves(results).canvas.axes[0].get_xscale() for results in (on_a_slow_link, trained())]
    assert scales == ["log", "linear"]


def test_ten_columns_keep_their_size():
    file = GOSSIP | {"settings": {}, "vary": {"workers": [*range(4, 14)]}}
    write_results(invent_results(set_up(file).plan.study, lambda run: run.workers / 20), Path("mine"))
    rows = [line.count("&") for line in Path("mine/table.tex").read_text().splitlines() if line.startswith("{}")]
    assert rows == [5] * 10
    assert "65.0" in (compile_page("mine") or "65.0")


@pytest.mark.long
def test_a_study_that_is_not_paused_does_not_end_well_without_its_runs():
    Path("ends.py").write_text(
        "import os\nfrom unlocked.gossip import rules\n\n"
        "@rules.register('ends')\nclass Ends(rules.Rule):\n    def send(self):\n        return self.x\n"
    )
    changes = {"tune": {}, "seeds": [0], "plugins": ["ends.py"], "methods": {"ours": {"method": "ends"}}}
    Path("mine.yaml").write_text(yaml.safe_dump(GOSSIP | changes))
    call("mine.yaml", "--config", "wandb=disabled")
    Path("ends.py").write_text(Path("ends.py").read_text().replace("return self.x", "os._exit(0)"))
    done = flow.finish([sys.executable, "-m", "unlocked", "study", "mine.yaml", "--cores", "1"], Path.cwd())
    assert done.returncode
    assert "Traceback" not in done.stderr


def test_odd_names_and_lost_runs_are_shown_as_they_are():
    def measure(run):
        if run.method == "allreduce":
            return math.nan if run.optim.momentum or run.workers == 4 else None
        return math.nan if (run.method, run.seed) == ("baseline", 1) else 0.5 + run.seed / 1000

    methods = dict(zip(ODD_NAMES, ({}, {"method": "baseline"}, {"method": "allreduce"}), strict=True))
    tune = {"optim.lr": [0.1, 0.01], "optim.momentum": [0, 0.9]}
    study = set_up(GOSSIP | {"methods": methods, "settings": {}, "vary": {"workers": [4, 8]}, "tune": tune}).plan.study
    results = invent_results(study, measure)
    _, partly, never = results.tabulate()["blocks"]["test accuracy (%)"]
    assert "2 of 3" in partly[1]
    assert never[1:] == ["diverged", "unfinished"]
    write_results(results, Path("out"))
    assert [name.lstrip("'") for name in pd.read_csv("out/table.csv")["method"][:3]] == ODD_NAMES
    assert '"=' not in Path("out/table.csv").read_text()
    rows = [line for line in Path("out/table.md").read_text().splitlines() if line.startswith("|")]
    bars = (len(re.findall(r"(?<!\\)\|", row)) for row in rows)
    assert [count for count, _ in itertools.groupby(bars)] == [4, 3]  # the results, then the settings
    assert not re.search(r"<b>|\]\(", "".join(rows))
    if page := compile_page("out"):
        assert page.count("[a](b)") >= 4  # in the table and both legends


def test_the_report_is_uploaded_with_its_runs(monkeypatch, tmp_path):
    setup = set_up(GOSSIP | {"tune": {"optim.lr": [0.1]}, "seeds": [0]}, wandb_entity="team")
    study = setup.plan.study
    for run in study.runs.values():
        fake_record(run, setup.results, ["test_accuracy"])
    sources = Sources(setup.plan, setup.results, setup.figures)
    with wandb_here(monkeypatch, tmp_path) as server:
        upload_report(Results(study, sources.frames), "the table", sources)
    (report,) = server.saved.values()
    grids = [block["metadata"] for block in json.loads(report["spec"])["blocks"] if block["type"] == "panel-grid"]
    shown = [name for grid in grids for runs in grid["runSets"] for name in runs["filters"]["filters"][0]["value"]]
    assert sorted(shown) == sorted(study.runs) == sorted(run["displayName"] for run in server.runs.values())


@pytest.mark.slow
@pytest.mark.long
def test_a_guess_on_own_images():
    for number, pixels in enumerate(np.random.default_rng(0).integers(0, 128, (80, 8, 8, 3), np.uint8)):
        path = Path(f"data/pets/class{number % 2}/{number}.png")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels + np.uint8(number % 2 * 100)).save(path)
    Path("paper").mkdir()
    shutil.copy(flow.ROOT / "examples" / "my_guess.py", "paper")
    study = yaml.safe_load((flow.ROOT / "examples" / "guess_study.yaml").read_text())
    study["methods"] = {"local": {}, "ours": {"guess": "sparse"}}
    study["settings"] = {"data": {"name": "folder:pets", "size": 8}, "optim.batch_size": 16, "evaluation.points": 1}
    study["settings"] |= {"optim.epochs": 1, "measure.batches": 0}
    study["measures"] = ["test_accuracy", "step_seconds", "peak_memory"]
    Path("paper/mine.yaml").write_text(yaml.safe_dump(study | {"tune": {"optim.lr": [0.001, 0.05]}, "seeds": [0]}))
    call("paper/mine.yaml", "--config", "wandb=disabled")
    runs = load_runs()
    counted = runs[runs["data.validation"].isna()].set_index("guess")
    table = pd.read_csv("paper/mine/table.csv")
    assert len(runs) == 6
    assert table["test_accuracy"].tolist() == pytest.approx(100 * counted["test_accuracy"][["local", "sparse"]])
    assert (table["step_seconds"] > 0).all()
    assert table["peak_memory"].tolist() == counted["memory_mb"][["local", "sparse"]].tolist()
    compile_page("paper/mine")


@pytest.mark.slow
def test_a_gossip_rule_and_what_is_added_later():
    study = GOSSIP | {"tune": {"optim.lr": [0.003, 0.3]}, "seeds": [0, 1]}
    set_up(study)
    call("mine.yaml", "--config", "wandb=disabled")
    runs = load_runs()
    trials = runs[runs["data.validation"].notna()]
    best = trials.loc[trials.groupby("method")["test_accuracy"].idxmax(), "optim.lr"].tolist()
    assert {*trials["seed"]} == {100}
    assert pd.read_csv("mine/table.csv")["optim.lr"].tolist() == best == [0.3, 0.3]
    assert runs.drop(trials.index)["optim.lr"].tolist() == [0.3] * 4

    def list_new(changes):
        setup = set_up(study | changes)
        return [(run.method, run.seed) for run in map(setup.plan.runs.get, choose_work(setup).runs)]

    assert list_new({}) == []
    assert list_new({"seeds": [0, 1, 2]}) == [("acid", 2), ("baseline", 2)]
    assert list_new({"methods": study["methods"] | {"new": {"method": "allreduce"}}}) == [("allreduce", 100)] * 2


@pytest.mark.long
def test_a_study_goes_on_with_another_data_root():
    study = GOSSIP | {"tune": {}, "seeds": [0]}
    for root, methods in (("here", {"theirs": {}}), ("there", study["methods"])):
        Path(root).mkdir()
        set_up(study | {"methods": methods})
        call("mine.yaml", "--config", "wandb=disabled", f"data_root={root}")
    assert pd.read_csv("mine/table.csv")["seeds"].tolist() == [1, 1]


@pytest.mark.long
def test_sigterm_to_the_workflow_pauses_its_runs():
    settings = {"workers": 4, "optim.epochs": 30_000, "evaluation.points": 10_000}
    set_up(GOSSIP | {"tune": {}, "seeds": [0], "methods": {"ours": {}}, "settings": settings})
    command = [sys.executable, "-m", "unlocked", "study", "mine.yaml", "--cores", "1", "--config", "wandb=disabled"]
    with subprocess.Popen(command, env=flow.environment(), stderr=subprocess.PIPE, text=True, process_group=0) as one:
        assert any("test accuracy" in line for line in one.stderr)
        one.terminate()
        one.communicate()
    assert one.returncode
    assert len(read_setup({"study": "mine.yaml"}).catalogue.unfinished) == 1


@pytest.mark.long
def test_a_paused_study_goes_on():
    set_up(GOSSIP | {"tune": {"optim.lr": [0.003, 0.3]}, "seeds": [0]})
    call("mine.yaml", "--config", "wandb=disabled", "until=0.5")
    assert pd.read_csv("mine/table.csv")["seeds"].tolist() == [0, 0]
    compile_page("mine")
    call("mine.yaml", "--config", "wandb=disabled", "hours=1")
    assert pd.read_csv("mine/table.csv")["seeds"].tolist() == [1, 1]
    assert len(load_runs()) == 6


@pytest.mark.long
@pytest.mark.parametrize("name", ["guess_study", "gossip_study", "slow_link_study"])
def test_the_examples_of_the_manual(name):
    shutil.copytree(flow.ROOT / "examples", ".", dirs_exist_ok=True)
    _, example = Path(f"{name}.yaml").read_text().split("\n", 1)
    assert example in (flow.ROOT / "docs" / "studies.md").read_text()
    call(f"{name}.yaml")
    assert {*pd.read_csv(f"{name}/table.csv")["seeds"]} == {3}
    assert Path(name, "wandb_report.json").is_file()
    assert "(ours)" in (compile_page(name) or "(ours)")
