"""Tests the reduction of pictures to 256 colours."""

import numpy as np
from PIL import Image

from unlocked.items.output import reduce_colours


def test_a_rare_colour_is_kept_among_many_shades_of_another(tmp_path):
    pixels = np.random.default_rng(0).integers((0, 100, 150), (30, 140, 200), (100, 100, 3), dtype=np.uint8)
    pixels[0, 0] = orange = (230, 159, 0)
    Image.fromarray(pixels).save(tmp_path / "figure.png", dpi=(200, 200))
    reduce_colours(tmp_path / "figure.png")
    with Image.open(tmp_path / "figure.png") as reduced:
        assert reduced.mode == "P"
        assert reduced.convert("RGB").getpixel((0, 0)) == orange
