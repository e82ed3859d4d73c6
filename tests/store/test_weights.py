"""Tests that saved weights are the network that was trained, or are refused, and that changed images train again."""

import copy
import io
import random
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torch.nn.utils import parametrizations

from comparison import assert_same_record
from scales import run_from
from unlocked import registry
from unlocked.errors import DataError, SettingError
from unlocked.record import load_model
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.training.evaluation import evaluate_run
from unlocked.vision import blocks, models, networks
from unlocked.vision.data import DATASETS, load
from unlocked.vision.evaluate import accuracy_and_loss

STORED = Path(__file__).parents[1] / "stored" / "2627fdae" / "own_images"
EARLIER = {"model.width": 0.25, "runtime.reuse": "same_config"}
WIDTH = 6
SHARED = {
    "data": {"name": "digits", "train_limit": 64, "test_limit": 50},
    "optim": {"epochs": 2, "batch_size": 16, "lr": 0.02, "schedule": "constant"},
    "evaluation": {"points": 2, "recalibration_batches": 2},
    "runtime": {"wandb": "disabled"},
}
KINDS = {
    "gossip": {"paper": "acid", "method": "baseline", "workers": 4},
    "averaged": {"paper": "acid", "method": "baseline", "workers": 4, "batch_norm": "average"},
    "allreduce": {"paper": "acid", "method": "allreduce", "workers": 1},
    "forward": {"paper": "forward_gradient", "guess": "local", "auxiliary": "linear", "measure.batches": 0},
}


class RunningMean(nn.Module):
    """Subtracts a mean that training updates, and that is kept in one of the ways in which modules keep state."""

    def __init__(self, way):
        super().__init__()
        self.way = way
        if way == "attribute":
            self.mean = torch.zeros(WIDTH, 1, 1)
        else:
            self.register_buffer("mean", torch.zeros(WIDTH, 1, 1), persistent=way == "buffer")

    def forward(self, features):
        if self.training:
            self.mean = 0.5 * self.mean + 0.5 * features.detach().mean((0, 2, 3))[:, None, None]
        return features - self.mean


class WarmUp(nn.Module):
    def __init__(self):
        super().__init__()
        self.progress = {"steps": 0}

    def get_extra_state(self):
        return dict(self.progress)

    def set_extra_state(self, state):
        self.progress = dict(state)

    def forward(self, features):
        self.progress["steps"] += self.training
        return features * (1 + self.progress["steps"] / 8)


class Shuffle(nn.Module):
    def __init__(self, order):
        super().__init__()
        self.order = order

    def forward(self, features):
        return features[:, self.order]


LAYERS = {
    "batch norm": lambda: nn.BatchNorm2d(WIDTH),
    "instance norm": lambda: nn.InstanceNorm2d(WIDTH, track_running_stats=True),
    "spectral norm": lambda: parametrizations.spectral_norm(nn.Conv2d(WIDTH, WIDTH, 1)),
    "spectral norm by hooks": lambda: nn.utils.spectral_norm(nn.Conv2d(WIDTH, WIDTH, 1)),
    "weight norm": lambda: parametrizations.weight_norm(nn.Conv2d(WIDTH, WIDTH, 1)),
    "dropout": lambda: nn.Dropout(0.2),
    "buffer": lambda: RunningMean("buffer"),
    "buffer that is not persistent": lambda: RunningMean("transient"),
    "attribute": lambda: RunningMean("attribute"),
    "extra state": WarmUp,
    "drawn by torch": lambda: Shuffle(torch.randperm(WIDTH)),
    "drawn by numpy": lambda: Shuffle(np.random.default_rng().permutation(WIDTH)),
    "drawn by python": lambda: Shuffle(random.SystemRandom().sample(range(WIDTH), WIDTH)),
}


@pytest.fixture
def register():
    """Return a function that registers `mine` and `my_blocks`, networks with the layers that a function makes."""
    tables = [getattr(sys.modules[f"unlocked.{module}"], name) for *_, module, name in registry._REGISTRIES[3:5]]
    tables += [registry.ORIGINS, networks.NETWORKS, networks.HEADS, *networks.HEADS.values()]
    tables += networks.FIRST_LAYERS.values()
    before = [dict(table) for table in tables]

    def register(make_layers):
        @blocks.register("my_blocks")
        def my_blocks(channels, _width):
            return [nn.Sequential(nn.Conv2d(inputs, WIDTH, 3), *make_layers()) for inputs in (channels, WIDTH)]

        @models.register("mine")
        def mine(classes, channels, size, _width):
            head = nn.Linear(WIDTH * (size - 2) ** 2, classes)
            return nn.Sequential(nn.Conv2d(channels, WIDTH, 3), *make_layers(), nn.Flatten(), head)

    yield register
    for table, entries in zip(tables, before, strict=True):
        table.clear()
        table.update(entries)


def make_run(kind, **settings):
    name = "my_blocks" if kind == "forward" else "mine"
    return run_from(SHARED | KINDS[kind] | {"model.name": name} | settings)


def train(run, results):
    runner.train([run], results)
    return integrity.folder_of(results, run)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(3))
def test_generated_modules_give_the_recorded_test(kind, seed, register, results):
    """The three seeds of a kind have each layer once between them."""
    names = random.Random(kind).sample([*LAYERS], len(LAYERS))[seed::3]
    register(lambda: [LAYERS[name]() for name in names])
    folder = train(make_run(kind), results)
    metrics = record.load(folder).summary["metrics"]
    accuracy, loss = accuracy_and_loss(load_model(folder), load("digits", test_limit=50).test)
    assert accuracy == metrics["test_accuracy"], names
    assert loss == pytest.approx(metrics["test_loss"], rel=1e-5), names


@pytest.mark.parametrize("kind", ["gossip", "allreduce", "forward"])
def test_all_state_survives_a_pause(kind, register, tmp_path):
    names = [name for name in LAYERS if name not in ("drawn by numpy", "drawn by python")]  # these take no seed
    register(lambda: [LAYERS[name]() for name in names])
    whole = train(make_run(kind), tmp_path / "whole")
    train(make_run(kind, **{"runtime.until": 0.5}), tmp_path / "paused")
    assert_same_record(record.load(train(make_run(kind), tmp_path / "paused")), record.load(whole))


@pytest.mark.parametrize("name", ["spectral norm", "instance norm", "buffer", "attribute", "extra state"])
def test_the_average_of_one_worker_is_that_worker(name, register, data_of):
    register(lambda: [LAYERS[name]()])
    run = make_run("allreduce")
    training = runner.build_training(run, data_of(run))
    list(training.advance(0, 0))
    _, loss = accuracy_and_loss(training.networks.network(0), data_of(run).test)
    assert training.measure(1).metrics["test_loss"] == pytest.approx(loss, rel=1e-6)


@pytest.mark.parametrize("kind", ["gossip", "forward"])
@pytest.mark.parametrize("edited", [nn.Sigmoid, nn.PReLU])
def test_a_network_whose_code_has_changed_is_refused(kind, edited, register, results):
    layers = [nn.ReLU]
    register(lambda: [layer() for layer in layers])
    folder = train(make_run(kind), results)
    layers[0] = edited
    for use in (load_model, lambda folder: evaluate_run(folder, {})):
        with pytest.raises(DataError, match=r"test_weights\.py"):
            use(folder)


def write_pets(root):
    """Write bright images whose classes differ by a faint colour, which a wrong normalisation drowns."""
    generator = np.random.default_rng(0)
    for label, name in enumerate(("cats", "dogs", "émus")):
        (root / "pets" / name).mkdir(parents=True)
        for number in range(20):
            pixels = generator.normal(215, 4, (6, 8, 3)) + 8 * (np.arange(3) == label)
            Image.fromarray(pixels.astype(np.uint8)).save(root / "pets" / name / f"{number}.png")
    return sorted((root / "pets").glob("*/*.png"))


def make_pets_run(root, **settings):
    own = {
        "data": {"name": "folder:pets", "size": 4, "augmentation": "none"},
        "model.name": "mlp",
        "runtime.data_root": str(root),
    }
    return make_run("allreduce", **own | {"optim.epochs": 6, "optim.batch_size": 8} | settings)


def test_a_model_reads_own_images_without_its_data_set(tmp_path, results):
    files = write_pets(tmp_path / "data")
    folder = train(make_pets_run(tmp_path / "data"), results)
    assert evaluate_run(folder, {})["test_accuracy"] == record.load(folder).summary["metrics"]["test_accuracy"] == 1
    (tmp_path / "data").rename(tmp_path / "moved")
    files = [tmp_path / "moved" / path.relative_to(tmp_path / "data") for path in files]
    model = load_model(folder)
    pixels = torch.stack([torch.tensor(np.array(Image.open(path))).permute(2, 0, 1) for path in files])
    for images in (files, map(Image.open, files), pixels, pixels / 255):
        assert model.predict(images) == [path.parent.name for path in files]
    about = DATASETS["folder:pets"]
    squares = torch.nn.functional.interpolate(pixels[..., 1:7] / 255, 4, mode="area")
    assert model((squares - about.mean[0]) / about.std[0]).argmax(1).tolist() == [0] * 20 + [1] * 20 + [2] * 20
    torch.save(copy.deepcopy(model), io.BytesIO())
    for wrong in (files[0], [pixels[0].float()]):
        with pytest.raises(SettingError, match="images"):
            model.predict(wrong)


CHANGES = {
    "added": lambda pets: shutil.copy(pets / "cats/0.png", pets / "cats/new.png"),
    "deleted": lambda pets: (pets / "cats/0.png").unlink(),
    "replaced": lambda pets: shutil.copy(pets / "dogs/0.png", pets / "cats/0.png"),
    "class renamed": lambda pets: (pets / "cats").rename(pets / "zebras"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_changed_images_are_trained_again_and_moved_ones_are_not(change, tmp_path, results):
    write_pets(tmp_path / "first")
    folder = train(make_pets_run(tmp_path / "first"), results)
    shutil.copytree(tmp_path / "first", tmp_path / "second", copy_function=shutil.copyfile)
    run = make_pets_run(tmp_path / "second")
    assert runner.train([run], results) == []
    CHANGES[change](tmp_path / "second" / "pets")
    with pytest.raises(DataError, match="changed"):
        evaluate_run(folder, {"data_root": str(tmp_path / "second")})
    assert runner.train([run], results) == [run.id]
    assert evaluate_run(folder, {})["same_data"]


@pytest.fixture
def earlier(tmp_path, monkeypatch):
    """Return the record and the unfinished run of an earlier release, which chose other images for the test."""
    monkeypatch.chdir(tmp_path)
    write_pets(tmp_path / "data")
    shutil.copytree(STORED, "results")
    (summary,) = Path("results").glob("*/*/*/summary.json")
    (partial,) = Path("results").glob("*/*/*.partial")
    return summary.parent, partial.with_suffix("")


def test_earlier_weights_keep_their_test_images_and_their_normalisation(earlier):
    stored = record.load(earlier[0])
    assert integrity.is_valid(stored.folder, run := make_pets_run("data", **EARLIER))
    assert evaluate_run(stored.folder, {})["test_loss"] == pytest.approx(stored.summary["metrics"]["test_loss"], 1e-4)
    assert load_model(stored.folder).predict(["data/pets/émus/0.png"]) == ["émus"]
    CHANGES["added"](Path("data/pets"))
    with pytest.raises(DataError, match="changed"):
        load_model(stored.folder)
    assert runner.train([run], Path("results")) == [run.id]


def test_an_earlier_checkpoint_goes_on_with_its_test_images(earlier):
    train(make_pets_run("data", **EARLIER, seed=1), Path("results"))
    made, before = (record.load(folder).summary["provenance"] for folder in reversed(earlier))
    assert (made["resumed"], made["data"]["checksum"]) == (1, before["data"]["checksum"])
    assert evaluate_run(earlier[1], {})["same_data"]
