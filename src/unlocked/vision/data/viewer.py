"""Decodes an image as a viewer shows it: upright, in sRGB, on white, and as far as its file goes.

This is for users' own images. Benchmarks are decoded as everybody decodes them, without any of this.
"""

from __future__ import annotations

import functools
import importlib
import io
import re
from contextlib import suppress
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from PIL.Image import Image

JPEG = b"\xff\xd8\xff"
HEIF = rb"....ftyp(hei[cxms]|hev[cx]|m[is]f1)"  # the format of iPhones
# How the files of each format begin. Names often lie, e.g. when a browser saves WebP as `.jpg`.
SIGNATURES = (
    JPEG,
    rb"\x89PNG",
    rb"GIF8[79]a",
    rb"BM.{13}\0\0\0",
    rb"II[*+]\0|MM\0[*+]",  # TIFF
    rb"RIFF....WEBP",
    rb"P[1-6]\s",  # PBM, PGM, PPM
    rb"....ftypavi[fs]",
    rb"\0\0\0\x0cjP",  # JPEG 2000
)
ENDS = (b"\xff\xd9", b"IEND\xaeB`\x82")  # of whole JPEG and PNG files
SCAN_HEADERS = (b"\xff\xc4", b"\xff\xda")  # in JPEG files: Huffman table, start of scan
HEAD = 32  # bytes that suffice to tell the format
LARGE = 4096  # pixels; JPEG images with a shorter side below twice this can be decoded in full


@functools.cache
def reads_heif() -> bool:
    """Return whether HEIF images can be read, which needs the optional package pillow-heif."""
    try:
        importlib.import_module("pillow_heif").register_heif_opener()
    except ImportError:
        return False
    return True


def is_heif(head: bytes) -> bool:
    return re.match(HEIF, head, re.DOTALL) is not None


def is_readable(head: bytes) -> bool:
    """Return whether a file that begins with these bytes is an image in a format that `show` reads."""
    return reads_heif() if is_heif(head) else re.match(b"|".join(SIGNATURES), head, re.DOTALL) is not None


def can_open(path: str) -> bool:
    """Return whether a file has the header of an image. Of files that end properly, only a few bytes are read."""
    with open(path, "rb", buffering=0) as file:
        if not is_readable(file.read(HEAD)):
            return False
        file.seek(max(0, file.seek(0, io.SEEK_END) - HEAD))
        if file.read().endswith(ENDS):
            return True
        file.seek(0)
        with suppress(Exception):
            return min(open_image(file.read()).size) > 0
    return False


def show(content: bytes, mode: str = "RGB", least: int = LARGE) -> Image:
    """Decode an image, or the first of several in a file, to 8 bits per channel in `mode` (`L` or `RGB`).

    JPEG images are decoded at a half to an eighth of their size, which is faster, if `least` pixels remain on each
    side. A file that has nothing to show can raise any exception.
    """
    from PIL import ImageOps

    image = _load(content, least)
    with suppress(Exception):  # viewers ignore damaged EXIF data
        ImageOps.exif_transpose(image, in_place=True)
    profile = image.info.get("icc_profile")
    return _in_srgb(_on_white(_in_eight_bits(image)), profile).convert(mode)


def fit(image: Image, size: int) -> Image:
    """Scale the central square of an image to size × size pixels."""
    from PIL.Image import Resampling

    side = min(image.size)
    left = (image.width - side) // 2
    top = (image.height - side) // 2
    method = Resampling.BOX if side >= 2 * size else Resampling.BICUBIC
    return image.resize((size, size), method, (left, top, left + side, top + side))


def open_image(content: bytes) -> Image:
    """Read the header of an image. Raises `ValueError` if it has none of the known formats."""
    from PIL import Image, JpegImagePlugin

    if not is_readable(content[:HEAD]):
        raise ValueError(f"its {len(content)} bytes are no image")
    if content.startswith(JPEG):
        # `Image.open` refuses the 200 million pixels of some phones, which are never decoded in full here.
        # The marker of the end lets the decoder finish a truncated file.
        return JpegImagePlugin.JpegImageFile(io.BytesIO(content + b"\xff\xd9"))
    return Image.open(io.BytesIO(content))


def _load(content: bytes, least: int, mend: bool = True) -> Image:
    """Decode the pixels of an image; of a truncated one, those that are there."""
    image = open_image(content)
    if image.format == "JPEG":
        image.draft(None, (least, least))
    try:
        image.load()
    except (OSError, SyntaxError):
        if image.info.get("progressive") and mend:  # cut in the header of a scan: the earlier scans are whole
            return _load(content[: max(map(content.rfind, SCAN_HEADERS))], least, mend=False)
        # Pillow's own switch for truncated files is global, and would hide damage to benchmarks.
        vars(image)["tile"] = []
        if image.getbbox() is None:
            raise
    return image


def _in_eight_bits(image: Image) -> Image:
    """Scale grey values of 16 bits, or of 0 to 1, to 8 bits. Values of unknown range are stretched."""
    from PIL import Image

    if image.mode[0] not in "IF":
        return image
    values = np.nan_to_num(np.asarray(image), posinf=0, neginf=0)
    if image.mode.startswith("I;16") or (image.mode == "I" and image.format in ("PNG", "PPM")):
        return Image.fromarray((values // 257).astype(np.uint8))
    low = min(0.0, float(values.min()))
    high = max(1.0, float(values.max()))
    return Image.fromarray(np.round((values.astype(np.float64) - low) * (255 / (high - low))).astype(np.uint8))


def _on_white(image: Image) -> Image:
    """Replace transparent parts by white. The colours stored for them are arbitrary."""
    from PIL import Image

    if image.mode not in ("RGBA", "LA", "PA") and "transparency" not in image.info:
        return image
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA")).convert("RGB")


def _in_srgb(image: Image, profile: bytes | None) -> Image:
    """Convert colours from an ICC profile, such as a phone's Display P3, to sRGB. Damaged profiles are ignored."""
    from PIL import ImageCms

    if profile and image.mode in ("RGB", "CMYK", "P"):
        with suppress(ImageCms.PyCMSError, OSError, ImportError):
            own = ImageCms.ImageCmsProfile(io.BytesIO(profile))
            if "sRGB" not in ImageCms.getProfileDescription(own):
                colours = image.convert("RGB") if image.mode == "P" else image
                return (
                    ImageCms.profileToProfile(colours, own, ImageCms.createProfile("sRGB"), outputMode="RGB") or image
                )
    return image
