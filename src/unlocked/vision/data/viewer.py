"""Decodes an image as a viewer shows it: upright, in sRGB, on white, and as far as its file goes.

This is for users' own images. Benchmarks are decoded as everybody decodes them, without any of this.
"""

import functools
import importlib
import io
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import IO

import numpy as np
lazy import torch
lazy from PIL import Image, ImageCms, ImageFile, ImageOps, JpegImagePlugin
lazy from torch import Tensor

type Window = tuple[float, float] | None  # the grey values of more than 8 bits that become black and white
FORMATS = ("PNG", "WEBP", "GIF", "BMP", "TIFF", "AVIF", "PPM", "JPEG2000", "HEIF")  # besides JPEG
HEIF = (".heic", ".heif")
END_MARKERS = (b"\xff\xd9", b"IEND\xaeB`\x82")  # of whole JPEG and PNG files
MODES = {1: "L", 3: "RGB"}  # by the number of channels
FULL_DECODE_PIXELS = 4096  # pixels; JPEG images with a shorter side below twice this can be decoded in full
_PIXEL_LIMIT_LOCK = threading.Lock()  # Pillow's limit is global


@functools.cache
def list_formats() -> list[str]:
    """Return those of `FORMATS` that Pillow can read here. HEIF needs the optional package pillow-heif."""
    with suppress(ImportError):
        importlib.import_module("pillow_heif").register_heif_opener()
    Image.init()
    return [name for name in FORMATS if name in Image.OPEN]


def advise_on_formats(left_out: Iterable[str]) -> str:
    """Return the end of a message about files that were left out: what would make them readable, if anything."""
    needs_heif = any(path.lower().endswith(HEIF) for path in left_out) and "HEIF" not in list_formats()
    return "; for HEIC images, pip install pillow-heif" if needs_heif else ""


def open_image(file: IO[bytes]) -> Image.Image:
    """Read the header of an image. A file that is none can raise any exception."""
    file.seek(0)
    if (start := file.read(3)) != b"\xff\xd8\xff":
        with _PIXEL_LIMIT_LOCK:
            return Image.open(file, formats=list_formats())
    content = start + file.read() + END_MARKERS[0]  # the marker of the end lets the decoder finish a truncated file
    with _PIXEL_LIMIT_LOCK:
        # Pillow refuses the 200 million pixels of some phones, which are never decoded in full here.
        limit = Image.MAX_IMAGE_PIXELS
        Image.MAX_IMAGE_PIXELS = None
        try:
            return JpegImagePlugin.JpegImageFile(io.BytesIO(content))
        finally:
            Image.MAX_IMAGE_PIXELS = limit


def can_open(path: str) -> bool:
    """Return whether a file is an image. Of files that end like one, only a few bytes are read."""
    if os.path.isfile(path):
        with suppress(Exception), open(path, "rb") as file:
            file.seek(-len(END_MARKERS[1]), io.SEEK_END)
            return file.read().endswith(END_MARKERS) or min(open_image(file).size) > 0
    return False


def read_headers(contents: Iterable[bytes]) -> Iterable[Image.Image]:
    """Yield those encoded images that can be opened."""
    for content in contents:
        with suppress(Exception):
            yield open_image(io.BytesIO(content))


def map_images[T](decode: Callable[[Image.Image], T], contents: Iterable[bytes], threads: int) -> Iterator[T | None]:
    """Yield `decode(image)` for each encoded image, or None if it shows nothing. Few are in memory at a time."""

    def try_decoding(content: bytes) -> T | None:
        try:
            return decode(open_image(io.BytesIO(content)))
        except MemoryError:
            raise
        except Exception:  # a damaged file can cause almost any
            return None

    with ThreadPoolExecutor(threads) as pool:
        yield from pool.map(try_decoding, contents, buffersize=8 * threads)


def has_high_bit_depth(image: Image.Image) -> bool:
    """Return whether an image has grey values of more than 8 bits."""
    return image.mode[0] in "IF"


def choose_window(images: Iterable[Image.Image]) -> Window:
    """Return one window for all deep images of a data set, so that a darker image stays darker; None if there are none.

    It begins at 0, unless there are negative values or its lower half would be empty. For integers it spans the 8, 10,
    12 or more bits that they use; for other numbers, at least 1.
    """
    extremes = []
    for image in filter(has_high_bit_depth, images):
        with suppress(OSError, SyntaxError):  # damaged pixels
            values = _read_values(image)
            extremes += [values.min().item(), values.max().item()]
    if not extremes:
        return None
    low = min(extremes)
    high = max(extremes)
    black = low if low < 0 or (high > 1 and high / 2 < low < high) else 0
    if isinstance(sum(extremes), int):
        return black, black + next(2**bits - 1 for bits in range(8, 34, 2) if 2**bits > high - black)
    return black, max(high, black + 1)


def is_blank_when_decoded(image: Image.Image, window: Window) -> bool:
    """Return whether an image that was just opened is nearly blank because of its transparency or its depth."""
    has_16_bits = ";16" in str(getattr(image, "tile", ""))  # of colours, Pillow reads only the upper 8
    if not (has_16_bits or has_high_bit_depth(image) or _is_transparent(image)):
        return False
    with suppress(OSError, SyntaxError):
        pixels = np.asarray(decode_to_8_bits(image, window=window))
        return bool(pixels.min() >= 240 if _is_transparent(image) else pixels.max() <= 16)
    return False


def decode_to_8_bits(
    image: Image.Image, channels: int = 3, least: int = FULL_DECODE_PIXELS, window: Window = None
) -> Image.Image:
    """Decode an image, or the first of several in a file, to 8 bits per channel.

    JPEG images are decoded at a half to an eighth of their size, which is faster, if `least` pixels remain on each
    side. A file that has nothing to show can raise any exception.
    """
    image.draft(None, (least, least))
    if isinstance(image, ImageFile.ImageFile) and image.format in ("PNG", "GIF", "BMP", "PPM"):
        # Pillow keeps the rows of a truncated file only in memory that it had before.
        ImageFile.ImageFile.load_prepare(image)
    try:
        image.load()
    except OSError, SyntaxError:
        # Pillow's own switch for truncated files is global, and would hide damage to benchmarks.
        vars(image)["tile"] = []
        if image.getbbox() is None:
            raise
    with suppress(Exception):  # viewers ignore damaged EXIF data
        ImageOps.exif_transpose(image, in_place=True)
    profile = image.info.get("icc_profile")
    return _in_srgb(_on_white(_in_eight_bits(image, window)), profile).convert(MODES[channels])


def crop_and_scale(image: Image.Image, channels: int, size: int, window: Window, by_area: bool) -> np.ndarray:
    """Return the central square of the decoded image, as uint8 (channels, size, size).

    With `by_area`, a square image is scaled like those of the benchmarks.
    """
    if by_area and image.width == image.height:
        pixels = np.atleast_3d(np.array(decode_to_8_bits(image, channels, window=window))).transpose(2, 0, 1)
        return scale_by_area(torch.from_numpy(pixels)[None], size)[0].numpy()
    image = decode_to_8_bits(image, channels, 4 * size, window)
    side = min(image.size)
    left = (image.width - side) // 2
    top = (image.height - side) // 2
    method = Image.Resampling.BOX if side >= 2 * size else Image.Resampling.BICUBIC
    square = image.resize((size, size), method, (left, top, left + side, top + side))
    return np.atleast_3d(np.asarray(square)).transpose(2, 0, 1)


def scale_by_area(images: Tensor, size: int) -> Tensor:
    """Resize uint8 images (N, C, H, W) to size × size pixels by area interpolation."""
    parts = (torch.nn.functional.interpolate(part.float(), (size, size), mode="area") for part in images.split(4096))
    return torch.cat([part.round_().to(torch.uint8) for part in parts])


def _read_values(image: Image.Image) -> np.ndarray:
    return np.nan_to_num(np.asarray(image), posinf=0, neginf=0)


def _in_eight_bits(image: Image.Image, window: Window) -> Image.Image:
    """Map a window of deep grey values to 8 bits. Without one, it is all 16 bits, or else the image's own range."""
    if not has_high_bit_depth(image):
        return image
    values = _read_values(image)
    if window is None and (image.mode.startswith("I;16") or (image.mode == "I" and image.format in ("PNG", "PPM"))):
        return Image.fromarray((values // 257).astype(np.uint8))
    black, white = window or (min(0.0, float(values.min())), max(1.0, float(values.max())))
    levels = np.round((values.astype(np.float64) - black) * (255 / (white - black)))
    return Image.fromarray(levels.clip(0, 255).astype(np.uint8))


def _is_transparent(image: Image.Image) -> bool:
    return image.mode in ("RGBA", "LA", "PA") or "transparency" in image.info


def _on_white(image: Image.Image) -> Image.Image:
    """Replace transparent parts by white. The colours stored for them are arbitrary."""
    if not _is_transparent(image):
        return image
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA")).convert("RGB")


def _in_srgb(image: Image.Image, profile: bytes | None) -> Image.Image:
    """Convert colours from an ICC profile, such as a phone's Display P3, to sRGB. Damaged profiles are ignored."""
    if profile and image.mode in ("RGB", "CMYK", "P"):
        with suppress(ImageCms.PyCMSError, OSError, ImportError):
            source = ImageCms.ImageCmsProfile(io.BytesIO(profile))
            if "sRGB" not in ImageCms.getProfileDescription(source):
                colours = image.convert("RGB") if image.mode == "P" else image
                target = ImageCms.createProfile("sRGB")
                return ImageCms.profileToProfile(colours, source, target, outputMode="RGB") or image
    return image
