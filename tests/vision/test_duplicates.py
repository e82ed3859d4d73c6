"""Tests that no image of a user's is both trained and tested on, and that no edit of one is overlooked."""

import functools
import os

import numpy as np
import pytest
from PIL import Image

from scales import run_from
from unlocked.errors import DataError
from unlocked.store import integrity, record
from unlocked.training import runner
from unlocked.training.evaluation import evaluate_run
from unlocked.vision import data

RUN = {"paper": "acid", "workers": 2, "graph": "complete", "data.name": "folder:pets", "model.name": "mlp"}
RUN |= {"optim.epochs": 1, "optim.batch_size": 8, "evaluation.points": 1, "runtime.wandb": "disabled"}


def save_noise(root, name, seed):
    (path := root / "pets" / name).parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(np.random.default_rng(seed).integers(256, size=(8, 8, 3), dtype=np.uint8)).save(path)
    os.utime(path, (1e9, 1e9))  # as from one archive


def fill(root, pattern):
    for number in range(60):
        save_noise(root, f"{'ab'[number % 2]}/{pattern.format(number)}", number)


def load_sides(root, **options):
    """Return the distinct images of the training and of the test split."""
    loaded = data.load("folder:pets", root, **options)
    return [{image.numpy().tobytes() for image in split.images} for split in (loaded.train, loaded.test)]


@pytest.mark.parametrize("copy", ["{} (copy).png", "copy of {}.bmp"])
def test_a_copy_goes_to_the_side_of_its_original(copy, tmp_path):
    fill(tmp_path, "{}.png")
    before = load_sides(tmp_path)
    fill(tmp_path, copy)
    assert load_sides(tmp_path) == before


@pytest.mark.parametrize("limit", [None, 70])
def test_no_copy_of_a_training_image_validates(limit, tmp_path):
    for pattern in ("{}.png", "{} (copy).png"):
        fill(tmp_path, pattern)
    train, validation = load_sides(tmp_path, validation=0.3, train_limit=limit)
    assert validation
    assert train.isdisjoint(validation)


def test_images_of_the_test_set_are_left_out_of_the_training(tmp_path, capsys):
    for seed in range(12):
        save_noise(tmp_path, f"{'train' if seed < 10 else 'test'}/{'ab'[seed % 2]}/{seed}.png", seed)
    train, test = load_sides(tmp_path)
    save_noise(tmp_path, "train/a/shared.bmp", 10)
    save_noise(tmp_path, "train/b/mislabelled.png", 10)
    (tmp_path / "pets/train/a/broken.png").write_bytes(b"\x89PNG")
    assert load_sides(tmp_path) == [train, test]
    assert "shared.bmp" in capsys.readouterr().err
    assert "2 images" in data.load("folder:pets", tmp_path).copies
    assert all(side <= train for side in load_sides(tmp_path, validation=0.5))
    (tmp_path / "pets/train/a/broken.png").unlink()
    assert data.describe_local_copy("folder:pets", str(tmp_path)).train == 10


def test_a_class_whose_training_images_are_all_tested_on_is_refused(tmp_path):
    for seed, name in enumerate(("train/a/0.png", "train/b/1.png", "test/a/2.png")):
        save_noise(tmp_path, name, seed)
    save_noise(tmp_path, "test/b/3.bmp", 1)
    with pytest.raises(DataError, match="class b"):
        data.load("folder:pets", tmp_path)


def test_a_record_with_a_leak_is_evaluated_as_it_was_and_trained_again(tmp_path, results, monkeypatch):
    for pattern in ("{}.png", "{} (copy).png"):
        fill(tmp_path, pattern)
    run = run_from(RUN | {"runtime.data_root": str(tmp_path)})
    with monkeypatch.context() as earlier:  # as releases did that looked for no copies
        earlier.setattr(data, "load", functools.partial(data.load, splits_duplicates=True))
        runner.train([run], results)
    folder = integrity.folder_of(results, run)
    leaky = record.load(folder).summary
    evaluated = evaluate_run(folder, {})
    assert (evaluated["same_data"], evaluated["test_accuracy"]) == (True, leaky["metrics"]["test_accuracy"])
    (folder / "notes.txt").write_text("mine")
    assert [runner.train([run], results) for _ in range(2)] == [[run.id], []]
    assert record.load(folder).summary["provenance"]["data"]["checksum"] != leaky["provenance"]["data"]["checksum"]
    assert evaluate_run(folder, {})["same_data"]
    assert (folder / "notes.txt").read_text() == "mine"


@pytest.mark.parametrize("edit", ["swap", "overwrite"])
def test_an_edit_that_keeps_names_sizes_and_times_is_noticed(edit, tmp_path):
    def read():
        loaded = data.load("folder:pets", tmp_path)
        return loaded.digest, loaded.checksum

    for number in range(40):
        save_noise(tmp_path, f"{'ab'[number % 2]}/{number // 2}.bmp", number)
    before = read()
    if edit == "swap":
        for old, new in ("ac", "ba", "cb"):
            (tmp_path / "pets" / old).rename(tmp_path / "pets" / new)
    else:
        save_noise(tmp_path, "a/0.bmp", 99)
    assert {*read()}.isdisjoint(before)
