"""Folders and images that allow another reading are read right, or a line says how they were read."""

import numpy as np
import pytest
from PIL import Image

from unlocked.vision.data import load

NOISE = np.random.default_rng(0).integers(256, size=(96, 96), dtype=np.uint8)
BOTH = ("healthy", "ill")


def fill(folder, parts, pixels=NOISE, classes=BOTH):
    for index, place in enumerate(folder / part / name for part in parts for name in classes):
        place.mkdir(parents=True)
        for number in range(10):
            Image.fromarray(np.roll(pixels, (index, number), (0, 1))).save(place / f"{number}.png")


@pytest.mark.parametrize(
    ("parts", "classes", "count", "says"),
    [
        (["fold_0", "Fold 1"], BOTH, 40, "Fold 1 to fold_0 are joined"),
        ([".", "test", "val"], BOTH, 40, ""),
        (["paris", "rome"], ("paris", "rome"), 40, "not their subfolders such as healthy"),
        (["train/paris", "train/rome"], ("paris", "rome"), 40, "not their subfolders such as healthy"),
    ],
)
def test_layouts(parts, classes, count, says, tmp_path, capsys):
    fill(tmp_path / "cells", parts)
    data = load("folder:cells", tmp_path)
    assert (data.class_names, len(data.train) + len(data.test)) == (classes, count)
    lines = [line for line in capsys.readouterr().err.splitlines() if "decoding" not in line]
    assert [says in line for line in lines] == [True] * bool(says)


def test_images_that_would_be_blank_are_refused(tmp_path, refused):
    fill(tmp_path / "cells", ["."], np.dstack([NOISE | 255, NOISE]))
    refused(load, "folder:cells", tmp_path, parts=("blank",))


def test_cropping_most_of_each_image_is_named(tmp_path, capsys):
    fill(tmp_path / "cells", ["."], NOISE[:32])
    load("folder:cells", tmp_path)
    assert "central square" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["imagenette", "imagenet"])
def test_scaled_photographs_are_copies(name, tmp_path):
    fill(tmp_path / name, ["train", "val"])
    assert load(name, tmp_path, download=False).copies.startswith("copies at 96 pixels")
