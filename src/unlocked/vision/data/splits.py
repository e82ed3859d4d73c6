"""Splits of a data set, which serve batches of images as tensors.

Small images are kept on the device as uint8 (`Split`); ImageNet's image files are decoded batch by batch
(`StreamedSplit`). Batches are augmented by random crops and flips if a seed is given. The augmentation depends only on
this seed, which seeds a CPU generator, so it is the same on every device and does not depend on earlier batches.
"""

import dataclasses
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor
lazy from PIL import Image
lazy from torchvision.transforms import functional

from unlocked.vision.data import viewer
from unlocked.vision.data.files import convert_colours, explain_unreadable
from unlocked.vision.data.prefetch import Prefetcher

type Indices = Tensor | np.ndarray | Sequence[int]
type Request = tuple[Indices, int | None]  # the arguments of `batch`
type Scale = tuple[float, ...]
MAX_TABULATED_SIZE = 64  # pixels up to which all crops are kept in a table; at 224 it would take 2.6 GB


class _Batches:
    """Base class of both kinds of split: serves normalised batches."""

    labels: Tensor  # int64 (N,), on the device that serves the batches
    mean: Scale  # per channel, of values scaled to [0, 1]
    std: Scale
    augmentation: str  # of batches with a seed: "crop_flip" or "none"

    def __len__(self) -> int:
        return len(self.labels)

    def batch(self, indices: Indices, seed: int | None = None) -> tuple[Tensor, Tensor]:
        """Return normalised float32 images (B, C, H, W) and their int64 labels (B,). With a seed, images are augmented.

        Raises `DataError` with the file's name if an image cannot be decoded.
        """
        return self._serve(torch.as_tensor(indices), None if seed is None else [seed])

    def batch_groups(self, indices: Indices, seeds: Sequence[int] | None = None) -> tuple[Tensor, Tensor]:
        """Return L batches at once for indices (L, B): images (L, B, C, H, W) and labels (L, B).

        Entry l is identical to `batch(indices[l], seeds[l])`.
        """
        indices = torch.as_tensor(indices)
        images, labels = self._serve(indices.flatten(), seeds)
        return images.view(*indices.shape, *images.shape[1:]), labels.view(indices.shape)

    def prefetching(self, requests: Iterable[Request]) -> AbstractContextManager[None]:
        """Return a context in which batches are prepared ahead, given the arguments of the coming calls of `batch`.

        This only changes how long the calls take. Images in memory need no preparation.
        """
        return nullcontext()

    def _move_indices(self, indices: Tensor) -> Tensor:
        """Return indices on the device of the labels, without waiting for its work."""
        return indices.to(self.labels.device, non_blocking=indices.is_cpu)

    def _serve(self, indices: Tensor, seeds: Sequence[int] | None) -> tuple[Tensor, Tensor]:
        pixels = self._pixels(indices, None if self.augmentation == "none" else seeds)
        return normalise(pixels, self.mean, self.std), self.labels.index_select(0, self._move_indices(indices))

    def _pixels(self, indices: Tensor, seeds: Sequence[int] | None) -> Tensor:
        """Return uint8 images (B, C, H, W). With L seeds they are augmented, each seed for B / L consecutive images."""
        raise NotImplementedError


def normalise(pixels: Tensor, mean: Scale, std: Scale) -> Tensor:
    """Return normalised float32 images (B, C, H, W) for values of 0 to 255."""
    shift, divisor = _normaliser(mean, std, pixels.device)
    return torch.sub(pixels, shift).div_(divisor)


# For tiny nets a batch takes microseconds, so everything that does not depend on the batch is cached.
@lru_cache(maxsize=64)
def _normaliser(mean: Scale, std: Scale, device: torch.device) -> tuple[Tensor, Tensor]:
    """Return shift and divisor, each (C, 1, 1), that normalise pixels of 0..255 to mean 0 and standard deviation 1."""
    shift, divisor = (torch.tensor(values, dtype=torch.float64).mul(255)[:, None, None] for values in (mean, std))
    return shift.float().to(device), divisor.float().to(device)


@lru_cache(maxsize=64)
def _crop_table(height: int, width: int, padding: int, device: torch.device) -> Tensor:
    """Return `_locate_pixels` of all possible crops."""
    return _locate_pixels(torch.arange(_count_crops(padding)), height, width, padding).to(device)


def _count_crops(padding: int) -> int:
    return 2 * (2 * padding + 1) ** 2


def _locate_pixels(crops: Tensor, height: int, width: int, padding: int) -> Tensor:
    """Return the index of the source pixel for each pixel of some crops: (crops, height * width).

    The index `height * width` stands for the border. Crops are numbered by row offset, column offset and flip.
    """
    offsets = 2 * padding + 1
    crops = crops[:, None, None]
    down, across = (torch.arange(length, device=crops.device) for length in (height, width))
    rows = crops // (2 * offsets) - padding + down[:, None]
    columns = crops // 2 % offsets - padding + torch.where(crops % 2 == 1, across.flip(0), across)
    inside = (rows >= 0) & (rows < height) & (columns >= 0) & (columns < width)
    return torch.where(inside, rows * width + columns, height * width).flatten(1)


def _draw_integers(high: int, count: int, seeds: Sequence[int]) -> Tensor:
    """Draw `count` integers below `high`, an equal number from each seed. Numbers only depend on their own seed."""
    generator = torch.Generator()
    per_seed = count // len(seeds)
    return torch.cat([torch.randint(high, (per_seed,), generator=generator.manual_seed(seed)) for seed in seeds])


@dataclass(frozen=True)
class Split(_Batches):
    """A split of small images that are kept in memory, on the same device as the labels.

    For augmentation, `padding` pixels are added on each side of an image, which is then randomly cropped to its
    original size and flipped. They are black, or with `pads_with_mean` have the mean colour.
    """

    images: Tensor  # uint8 (N, C, H, W)
    labels: Tensor
    mean: Scale
    std: Scale
    augmentation: str = "none"
    padding: int = 0
    pads_with_mean: bool = False

    def _pixels(self, indices: Tensor, seeds: Sequence[int] | None) -> Tensor:
        images = self.images.index_select(0, self._move_indices(indices))
        if not seeds:
            return images
        _, channels, height, width = images.shape
        crops = _draw_integers(_count_crops(self.padding), len(indices), seeds).to(images.device, non_blocking=True)
        if height <= MAX_TABULATED_SIZE:
            source = _crop_table(height, width, self.padding, images.device).index_select(0, crops)
        else:
            source = _locate_pixels(crops, height, width, self.padding)
        pixels = F.pad(images.flatten(2), (0, 1))  # append a black pixel, which stands for the border
        if self.pads_with_mean:
            pixels[:, :, -1] = _normaliser(self.mean, self.std, images.device)[0].flatten().round()
        return pixels.gather(2, source[:, None].expand(-1, channels, -1)).view(images.shape)

    def to(self, device: str | torch.device) -> Split:
        return dataclasses.replace(self, images=self.images.to(device), labels=self.labels.to(device))

    def contents(self) -> Iterator[np.ndarray]:
        """Yield the arrays that the data set's checksum covers."""
        yield from (self.images.cpu().numpy(), self.labels.cpu().numpy())


@dataclass(frozen=True)
class StreamedSplit(_Batches):
    """A split of large images, which are decoded from files for each batch, on `threads` cores.

    Without augmentation, the shorter side is resized to 256/224 of `size`, and the central size × size pixels are used.
    With augmentation, a random box (8 to 100 % of the area, aspect ratio 3/4 to 4/3) is resized to size × size and
    flipped horizontally with probability 1/2 (Szegedy et al. 2015, like torchvision's RandomResizedCrop). Each sample
    has a separate random generator, so the result does not depend on the order of the threads.
    """

    files: tuple[str, ...]
    labels: Tensor
    mean: Scale
    std: Scale
    augmentation: str = "crop_flip"
    size: int = 224
    threads: int = 2
    as_shown: bool = False  # whether images are decoded as a viewer shows them, or as they are stored
    window: viewer.Window = None
    _prefetchers: list[Prefetcher] = field(default_factory=list, init=False, compare=False, repr=False)

    @contextmanager
    def prefetching(self, requests: Iterable[Request]) -> Iterator[None]:
        _ = functional.resize  # imported here, or every process would take seconds to import it
        Image.preinit()
        is_augmented = self.augmentation != "none"
        jobs = ((torch.as_tensor(indices).tolist(), seed if is_augmented else None) for indices, seed in requests)
        self._prefetchers.append(prefetcher := Prefetcher(self._decode, jobs, self.threads))
        try:
            yield
        finally:
            self._prefetchers.remove(prefetcher)

    def _pixels(self, indices: Tensor, seeds: Sequence[int] | None) -> Tensor:
        groups = indices.view(len(seeds) if seeds else 1, -1).tolist()
        parts = [self._fetch(group, seeds[number] if seeds else None) for number, group in enumerate(groups)]
        return torch.cat(parts).permute(0, 3, 1, 2).contiguous()

    def _fetch(self, indices: list[int], seed: int | None) -> Tensor:
        """Return one batch on the device, uint8 (B, size, size, 3). Unless it was prefetched, threads decode it."""
        pixels = self._prefetchers[-1].take((indices, seed)) if self._prefetchers else None
        if pixels is None:
            with ThreadPoolExecutor(self.threads) as pool:
                pixels = self._decode(indices, seed, pool.map)
        tensor = torch.from_numpy(pixels)
        return tensor if self.labels.is_cpu else tensor.pin_memory().to(self.labels.device, non_blocking=True)

    def _decode(self, indices: list[int], seed: int | None, apply: Callable[..., Iterable[Any]] = map) -> np.ndarray:
        seeds = [None] * len(indices) if seed is None else _draw_integers(2**62, len(indices), [seed]).tolist()
        return np.stack([*apply(self._image, indices, seeds)])

    def _image(self, index: int, seed: int | None) -> np.ndarray:
        """Decode one image to uint8 (size, size, 3). It is augmented unless the seed is None."""
        path = Path(self.files[index])
        with explain_unreadable(path):
            if self.as_shown:
                image = viewer.decode_to_8_bits(viewer.open_image(io.BytesIO(path.read_bytes())), window=self.window)
            else:
                with Image.open(path) as opened:
                    image = convert_colours(opened, "RGB")
        if seed is None:
            return crop_centre(image, self.size)
        generator = torch.Generator().manual_seed(seed)
        box = _random_box(image.height, image.width, generator)
        image = functional.resized_crop(image, *box, size=[self.size, self.size])
        return np.asarray(functional.hflip(image) if torch.rand((), generator=generator) < 0.5 else image)

    def to(self, device: str | torch.device) -> StreamedSplit:
        return dataclasses.replace(self, labels=self.labels.to(device))

    def contents(self) -> Iterator[np.ndarray]:
        """Yield what the checksum covers: names (<class>/<file>) and sizes of all files, not 150 GB of images."""
        paths = map(Path, self.files)
        lines = sorted(f"{path.parent.name}/{path.name}\t{path.stat().st_size}" for path in paths)
        yield np.frombuffer("\n".join(lines).encode(), np.uint8)


def crop_centre(image: Image.Image, size: int) -> np.ndarray:
    """Resize the shorter side of an image to 256/224 of `size`, and return its centre, uint8 (size, size, 3)."""
    return np.asarray(functional.center_crop(functional.resize(image, round(size * 256 / 224)), [size, size]))


def _random_box(height: int, width: int, generator: torch.Generator) -> tuple[int, int, int, int]:
    """Return top, left, height and width of a random box: 8 to 100 % of the area, aspect ratio 3/4 to 4/3.

    Up to ten boxes are drawn. If none fits into the image, the result is the largest central box with an allowed aspect
    ratio.
    """
    for area, log_aspect, down, right in torch.rand((10, 4), generator=generator, dtype=torch.float64).tolist():
        area = height * width * (0.08 + 0.92 * area)
        aspect = (4 / 3) ** (2 * log_aspect - 1)
        rows = round((area / aspect) ** 0.5)
        columns = round((area * aspect) ** 0.5)
        if 0 < rows <= height and 0 < columns <= width:
            return int(down * (height - rows + 1)), int(right * (width - columns + 1)), rows, columns
    rows = min(height, round(width * 4 / 3))
    columns = min(width, round(height * 4 / 3))
    return (height - rows) // 2, (width - columns) // 2, rows, columns


@dataclass(frozen=True)
class Dataset:
    """A data set that has been loaded.

    Attributes:
        name: Name in settings.
        train: Training split.
        test: Test split.
        classes: Number of classes.
        channels: Channels of the images.
        size: Height and width of the images in pixels.
        source: One line that says where the data set was read from.
        checksum: SHA-256 of images and labels of both splits, after resizing and selecting subsets. For images that are
            decoded batch by batch, it covers names and sizes of the files instead.
        copies: How the images differ from the original, e.g. `JPEG copies` or `100 of 1000 classes`; empty if they
            do not.
        class_names: Names of the classes in the order of their labels; empty if only their numbers are known.
        digest: Of own images, the digest of their files; empty if they were read in the legacy way.
        window: Of own images, the grey values of more than 8 bits that have become black and white.
    """

    name: str
    train: Split | StreamedSplit
    test: Split | StreamedSplit
    classes: int
    channels: int
    size: int
    source: str
    checksum: str
    copies: str = ""
    class_names: tuple[str, ...] = ()
    digest: str = ""
    window: viewer.Window = None

    def to(self, device: str | torch.device) -> Dataset:
        """Return the data set with both splits on another device."""
        return dataclasses.replace(self, train=self.train.to(device), test=self.test.to(device))
