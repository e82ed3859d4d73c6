"""Tests how wide figures are cut for narrow screens: panels are placed below each other, each with its axes."""

from __future__ import annotations

import base64
import io
from pathlib import Path

import numpy as np
import pytest
from matplotlib.figure import Figure
from PIL import Image

from unlocked.report import html_images


def drawn(path: Path, panels: int, shared: bool, own_legends: bool = False) -> Path:
    """Draw panels side by side with a legend below, and return the path of the picture."""
    figure = Figure(figsize=(6.8, 2.4), dpi=200, layout="constrained")
    axes = figure.subplots(1, panels, squeeze=False, sharey=shared)[0]
    lines = [ax.plot([1, 2, 3], [1, 3, 2])[0] for ax in axes]
    for ax in axes:
        ax.set_xlabel("epochs")
        ax.spines[["top", "right"]].set_visible(False)
        if own_legends:
            ax.legend(["one method"], loc="upper center", bbox_to_anchor=(0.5, -0.4))
    if not own_legends:
        figure.legend(lines[:1], ["one method"], loc="outside lower center")
    figure.savefig(path)
    return path


@pytest.mark.parametrize(
    ("panels", "shared", "rows"), [(2, False, [2, 1]), (3, False, [3, 1]), (2, True, [1]), (1, False, [1])]
)
def test_panels_with_axes_of_their_own_are_cut(panels: int, shared: bool, rows: list[int], tmp_path: Path) -> None:
    """Nothing that is drawn gets lost, and panels that share an axis stay together."""
    path = drawn(tmp_path / "figure.png", panels, shared)
    found = html_images.tiles(path, 680)
    assert [len(row) for row in found] == rows
    parts = [Image.open(io.BytesIO(base64.b64decode(tile.source.partition(",")[2]))) for row in found for tile in row]
    ink = [int((np.asarray(part.convert("L")) < html_images.DARK).sum()) for part in parts]
    assert sum(ink) == pytest.approx((np.asarray(Image.open(path).convert("L")) < html_images.DARK).sum(), rel=0.02)
    assert all(sum(tile.exact for tile in row) <= 680 for row in found)


@pytest.mark.parametrize("panels", [2, 3])
def test_a_legend_of_one_panel_stays_with_it(panels: int, tmp_path: Path) -> None:
    path = drawn(tmp_path / "figure.png", panels, shared=False, own_legends=True)
    assert [[tile.height for tile in row] for row in html_images.tiles(path, 680)] == [[240] * panels]


def test_a_blank_picture(tmp_path: Path) -> None:
    Image.new("RGB", (400, 300), "white").save(tmp_path / "blank.png")
    ((tile,),) = html_images.tiles(tmp_path / "blank.png", 200)
    assert (tile.width, tile.height) == (200, 150)
