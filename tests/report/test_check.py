"""Tests the comparison with the published curves: recording, smoothing, the rule, the figures and the command."""

import re
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

from flow import finish, snakemake
from scales import read_plan, run_from
from unlocked import cli
from unlocked.analysis import curve_check
from unlocked.items import style
from unlocked.items.frames import Frames
from unlocked.papers.forward_gradient import curve_distances, network, published_curves
from unlocked.report import build
from unlocked.report.sources import FIGURES, Sources
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.vision import auxiliary, blocks
from unlocked.workflow import check

LOCAL = {"model.name": "resnet18_8", "target": "global", "guess": "local", "auxiliary": "cnn", "space": "activity"}
TINY = {"paper": "forward_gradient", "data.name": "digits", "data.train_limit": 96, "data.test_limit": 16}
TINY |= {"model.width": 0.0625, "optim.batch_size": 8, "optim.epochs": 1, "evaluation.points": 2, **LOCAL}
TINY |= {"measure.batches": 0, "runtime.wandb": "disabled"}


def make_history(values, metric="recent_loss", index=-1):
    steps = 39 * np.arange(1, len(values) + 1)
    rows = pd.DataFrame({"step": steps, "metric": metric, "index": index, "value": values})
    return pd.concat([rows, rows.assign(metric="recent_steps", index=-1, value=39)])


def test_recording_changes_no_weight_and_survives_a_pause(tmp_path):
    plain = run_from(TINY)
    logged = run_from(TINY | {"runtime.log_every": 3})
    runner.train([plain], tmp_path / "plain")
    runner.train([replace(logged, runtime=replace(logged.runtime, until=0.34))], tmp_path / "logged")
    runner.train([logged], tmp_path / "logged")
    first, second = (record.load(integrity.folder_of(tmp_path / name, plain)) for name in ("plain", "logged"))
    torch.testing.assert_close(*(load_file(one.folder / integrity.WEIGHTS) for one in (first, second)), rtol=0, atol=0)
    assert second.series("recent_steps")["value"].tolist() == [3] * 4
    halves = second.series("recent_loss")["value"].to_numpy().reshape(2, 2).mean(1)
    assert halves == pytest.approx(first.series("train_loss")["value"].to_numpy())


@pytest.mark.parametrize("space", ["activity", "weight"])
def test_the_recorded_cosine_is_the_measured_one(space):
    run = run_from(TINY | {"space": space})
    training = runner.build_training(run, runner.load_data(runner.data_key(run)))
    cheap = network.estimate_gradients(
        training.net, run, *training.batch(0), network.make_noise(run), cosines=True
    ).cosines
    measures = network.estimate_gradients(
        training.net, run, *training.batch(0), network.make_noise(run), measure=True
    ).measures
    prefix = "cosine/" if space == "weight" else "cosine"
    for block in range(7):
        values = [value for (name, place), value in measures.items() if place == block and name.startswith(prefix)]
        assert float(cheap[block]) == pytest.approx(np.mean(values), abs=1e-5)


@pytest.mark.parametrize(("space", "curve"), [("activity", 36), ("weight", 65)])
def test_smoothing_has_the_windows_and_epochs_of_the_paper(space, curve):
    values = np.random.default_rng(0).random(1000)
    history = make_history(values, "recent_cosine", 0).assign(run="a")
    ours = published_curves.smooth_frames(Frames(pd.DataFrame({"space": [space]}, ["a"]), history)).history.set_index(
        "step"
    )
    for point in published_curves.read_published().query(f"curve == {curve}").itertuples():
        mean = values[int(point.first_step) // 39 : int(point.step) // 39].mean()
        assert ours.loc[point.step, ["value", "epoch"]].tolist() == pytest.approx([mean, point.epoch])


def test_steps_that_were_not_recorded_give_no_mean():
    history = make_history(np.ones(60)).query("step > 78")
    assert published_curves.smooth_history(history, None)["step"].min() > published_curves.WINDOW


def test_a_record_of_an_earlier_release_is_smoothed_by_epochs():
    history = pd.DataFrame({"step": 390 * np.arange(7), "metric": "test_loss", "index": -1, "value": np.arange(7.0)})
    assert published_curves.smooth_history(history, None)["ours"].tolist() == [1, 1.5, 2, 2.5, 3, 4]


def test_every_published_curve_over_time_has_a_run():
    plan = read_plan("paper")
    runs = [plan.runs[name] for item in curve_check.FIGURES for name in plan.items[item].runs]
    found = {curve for run in runs if not run.seed for curve in published_curves.select_published(run)["curve"]}
    published = published_curves.read_published()
    assert found == {*published.dropna(subset="step")["curve"]}
    assert published["curve"].nunique() == 144


def test_every_mlp_has_the_papers_units():
    runs = (run for run in read_plan("paper").runs.values() if run.get("auxiliary") == "mlp")
    for model in {replace(run.model, stem="small") for run in runs}:
        with torch.device("meta"):
            net = blocks.build(model.name, width=model.width)
            heads = auxiliary.build_all("mlp", net, classes=10, width=model.auxiliary_width)
        assert heads[0][-1].in_features == 1024 * model.width


@pytest.mark.parametrize(("offset", "verdict"), [(0.042, "agrees"), (-0.043, "differs"), (np.nan, "differs")])
def test_the_tolerance_is_three_times_the_distance_between_seeds(offset, verdict):
    """Seeds at 0, 0.01 and 0.02 are 0.01414 apart. The second point has no seeds, and so no say."""
    histories = pd.concat(make_history([0.01 * seed]).assign(run=seed) for seed in range(3))
    frames = Frames(pd.DataFrame([LOCAL] * 3), histories)
    points = curve_distances.pair_points(
        make_history([2.13525 + offset, 9]), LOCAL, curve_distances.measure_seeds(frames)
    )
    assert curve_distances.measure_distances(points)["verdict"].tolist() == [verdict, "not judged"]
    assert not curve_distances.measure_seeds(frames.where(frames.runs.index < 2))


def test_seeds_that_were_added_after_a_miss_do_not_widen_the_tolerance():
    frames = record.to_frames(curve_check.list_first_epochs())
    planned = frames.where((frames.column("model.name") == "resnet18_8") | (frames.column("seed") == 0))
    assert (
        curve_check.measure_shipped_seeds()
        == curve_distances.measure_seeds(planned)
        != curve_distances.measure_seeds(frames)
    )


def test_each_point_is_told_once():
    shipped = next(one for one in curve_check.load_shipped() if one.run.get("guess") == "global")
    commentary = curve_check.Commentary(shipped.run)
    told = [commentary.list_lines(make_history([2.0] * n).to_dict("records"), False) for n in (1, 2, 3)]
    assert "so far it differs" in told[-1].pop()
    assert told == [
        ["ours (published), step 39: training loss 2.000 (1.981)"],
        [],
        ["ours (published), step 117: training loss 2.000 (1.715)"],
    ]


@pytest.mark.parametrize("number", [3, 4])
@pytest.mark.parametrize("scale", ["paper", "photographs"])
def test_only_runs_of_the_papers_size_share_its_axes(scale, number, tmp_path):
    sources = Sources(read_plan(scale), tmp_path, FIGURES if scale == "photographs" else tmp_path)
    item = sources.plan.item(f"forward_gradient_figure_{number}")
    axes = build.draw_item(item, build.gather_context(item, sources)).canvas.axes
    kinds = [{line.get_gid() for line in ax.lines if line.get_transform() is ax.transData} for ax in axes]
    assert style.PUBLISHED in kinds[-1]
    assert any(len(kind) == 2 for kind in kinds) == (scale == "paper")


def test_the_command_judges_the_shipped_run_and_can_fail(tmp_path, capsys, monkeypatch):
    words = ["curves", "forward_gradient_figure_5", "auxiliary=cnn", "seed=0"]
    assert cli.main([*words, "--out", str(tmp_path / "new" / "check.png")]) == 0
    assert re.search(r"\(shipped\) agrees with the published curves in its first \d+ steps\n$", capsys.readouterr().out)
    assert (tmp_path / "new" / "check.png").stat().st_size > 10_000
    published = published_curves.read_published()
    monkeypatch.setattr(
        published_curves, "read_published", lambda: published.assign(published=published["published"] + 0.3)
    )
    assert cli.main(words) == 1
    assert "differs from the published curves" in capsys.readouterr().out


def test_the_half_epoch_of_the_readmes_check_agrees():
    (shipped,) = (
        one for one in curve_check.load_shipped() if one.run_id.startswith("global-local-activity-cnn-b8-s0-")
    )
    distances = curve_distances.measure_distances(
        curve_check.pair_points(shipped.history.query("step <= 195"), shipped.run)
    )
    assert curve_check.state_verdict(distances) == "agrees with the published curves in its first 195 steps"


@pytest.mark.parametrize(
    ("config", "is_local", "has_units", "precision"),
    [
        ({}, True, True, "bfloat16_backward"),
        ({}, True, False, None),
        ({}, False, True, None),
        ({"device": "cuda"}, True, True, None),
        ({"cells": "forward_gradient_figure_3"}, True, True, None),
        ({"precision": "float32"}, True, True, "float32"),
    ],
)
def test_only_the_default_check_takes_bfloat16_by_itself(config, is_local, has_units, precision, monkeypatch):
    monkeypatch.setattr(check, "has_bfloat16", lambda device: has_units)
    assert check.complete_check(config, is_local).get("precision") == precision


@pytest.mark.slow
def test_the_target_plans_one_run_and_refuses_small_ones(tmp_path):
    done = finish(snakemake("check", "-n", "-p", settings=("wandb=disabled",)), tmp_path)
    assert re.search(r"--runs global-local-activity-cnn-b8-s0-\w+", done.stdout), done.stderr
    assert "1 run to train" in done.stderr
    done = finish(snakemake("check", "-n", settings=("set=forward_gradient.training.model.width=0.5",)), tmp_path)
    assert done.returncode
    assert "no published curve" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cells", "code"), [("figure_5 auxiliary=cnn", 0), ("figure_3 guess=random space=activity", 1)]
)
def test_the_target_ends_with_the_verdict(cells, code, tmp_path):
    """The deadline passes before the training begins, so the shipped run is compared and no images are read."""
    (tmp_path / "results/data").mkdir(parents=True)
    (tmp_path / "results/data/cifar10.json").write_text("{}")
    settings = (f"cells=forward_gradient_{cells} seed=0", "hours=0.00001")
    done = finish(snakemake("check", settings=settings), tmp_path)
    assert done.returncode == code, done.stderr
    assert done.stdout == (tmp_path / "results/paper/check.txt").read_text()
    assert ("differs" in done.stdout) == bool(code)
    assert (tmp_path / "results/paper/check.png").stat().st_size > 10_000


@pytest.mark.long
def test_an_empty_folder_draws_the_shipped_runs_of_the_papers_size(tmp_path):
    done = finish(snakemake("gallery", settings=("scale=paper", "reuse=shipped")), tmp_path)
    assert done.returncode == 0, done.stderr
    assert {"figure_3", "ring_of_64"} <= {path.stem for path in tmp_path.glob("paper_figures/paper/*/*.png")}
