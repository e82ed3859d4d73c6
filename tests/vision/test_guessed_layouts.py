"""Folders and images that allow another reading are read right, or a line says how they were read."""

import numpy as np
import pytest
from PIL import Image

from unlocked.vision.data import load

NOISE = np.random.default_rng(0).integers(256, size=(96, 96), dtype=np.uint8)
BOTH = ("healthy", "ill")


def fill(folder, parts, pixels=NOISE, classes=BOTH):
    for place in (folder / part / name for part in parts for name in classes):
        place.mkdir(parents=True)
        for number in range(5):
            Image.fromarray(pixels).save(place / f"{number}.png")


@pytest.mark.parametrize(
    ("parts", "classes", "sizes", "says"),
    [
        (["fold_0", "Fold 1"], BOTH, (16, 4), "Fold 1 to fold_0 are joined"),
        ([".", "test", "val"], BOTH, (10, 10), ""),
        (["paris", "rome"], ("paris", "rome"), (16, 4), "not their subfolders such as healthy"),
        (["train/paris", "train/rome"], ("paris", "rome"), (16, 4), "not their subfolders such as healthy"),
        ([".", "test/unknown"], (*BOTH, "test"), (16, 4), "test counts as a class"),
        (["a/train", "a/test", "b/train", "b/test"], BOTH, (10, 10), "only a is read"),
    ],
)
def test_layouts(parts, classes, sizes, says, tmp_path, capsys):
    fill(tmp_path / "cells", parts)
    data = load("folder:cells", tmp_path)
    assert (data.class_names, (len(data.train), len(data.test))) == (classes, sizes)
    lines = [line for line in capsys.readouterr().err.splitlines() if "decoding" not in line]
    assert [says in line for line in lines] == [True] * bool(says)


@pytest.mark.parametrize(
    ("pixels", "says"),
    [
        (NOISE.astype(np.uint16) * 16, "nearly blank"),
        (np.dstack([NOISE | 255, NOISE]), "nearly blank"),
        (NOISE[:32], "only their central square"),
    ],
)
def test_lost_content_is_named(pixels, says, tmp_path, capsys):
    fill(tmp_path / "cells", ["."], pixels)
    load("folder:cells", tmp_path)
    assert says in capsys.readouterr().err


@pytest.mark.parametrize("name", ["imagenette", "imagenet"])
def test_scaled_photographs_are_copies(name, tmp_path):
    fill(tmp_path / name, ["train", "val"])
    assert load(name, tmp_path, download=False).copies.startswith("copies at 96 pixels")
