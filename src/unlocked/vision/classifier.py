"""A trained network with what it needs of its images: their size, scaling and normalisation, and the classes."""

import io
import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from PIL.Image import Image
from torch import Tensor, nn
from torchvision.transforms.functional import to_pil_image

from unlocked.errors import SettingError
from unlocked.vision.data import Description, viewer
from unlocked.vision.data.files import explain_unreadable
from unlocked.vision.data.splits import Scale, crop_centre, normalise

type Picture = str | os.PathLike[str] | Image | Tensor
BATCH = 64  # images that `predict` computes at once


@dataclass(frozen=True)
class Inputs:
    """The images on which a network was trained. The fields are those of `Dataset` and its splits."""

    classes: int
    channels: int
    size: int
    mean: Scale
    std: Scale
    class_names: tuple[str, ...] = ()
    window: viewer.Window = None


class Classifier(nn.Module):
    """A trained network that reads images as its training did.

    Attributes:
        network: The network alone, for images that are normalised as in `inputs`.
        inputs: Size, channels, mean and standard deviation of its training images.
        classes: Names of the classes in the order of the logits; their numbers if the data set has no names.
    """

    def __init__(self, network: nn.Module, inputs: Inputs, about: Description) -> None:
        super().__init__()
        self.network = network
        self.inputs = inputs
        self.classes = inputs.class_names or tuple(map(str, range(inputs.classes)))
        self._given = about.mean, about.std
        self._is_streamed = not about.in_memory
        self._by_area = not about.is_folder

    def predict(self, images: Iterable[Picture]) -> list[str]:
        """Return the class of each image. The images are given as for `prepare`."""
        images = _list_images(images)
        with torch.no_grad():
            batches = (self.prepare(images[first : first + BATCH]) for first in range(0, len(images), BATCH))
            return [self.classes[label] for batch in batches for label in self(batch).argmax(1).tolist()]

    def prepare(self, images: Iterable[Picture]) -> Tensor:
        """Return a batch (N, C, H, W) for `forward`, on the network's device.

        Args:
            images: Files, PIL images or tensors (C, H, W) of any size. Tensors are uint8, or have values from 0 to 1.
        """
        pixels = torch.from_numpy(np.stack([*map(self._read_pixels, _list_images(images))]))
        return normalise(pixels.to(next(self.parameters()).device), *self._given)

    def forward(self, images: Tensor) -> Tensor:
        """Return logits (N, classes) for a result of `prepare`, which is normalised as `DATASETS[name]` says."""
        trained = self.inputs.mean, self.inputs.std
        if self._given != trained:  # own images are measured only when they are loaded
            given_mean, given_std, mean, std = images.new_tensor([*self._given, *trained])[..., None, None]
            images = (images * given_std + given_mean - mean) / std
        return self.network(images)

    def _read_pixels(self, image: Picture) -> np.ndarray:
        if isinstance(image, Tensor):
            return self._scale(to_pil_image(_to_bytes(image)))
        if isinstance(image, Image):
            return self._scale(image.copy())
        content = Path(image).read_bytes()
        with explain_unreadable(Path(image)):
            return self._scale(viewer.open_image(io.BytesIO(content)))

    def _scale(self, image: Image) -> np.ndarray:
        inputs = self.inputs
        if self._is_streamed:
            return crop_centre(viewer.decode_to_8_bits(image, window=inputs.window), inputs.size).transpose(2, 0, 1)
        return viewer.crop_and_scale(image, inputs.channels, inputs.size, inputs.window, self._by_area)


def _list_images(images: Iterable[Picture]) -> list[Picture]:
    if isinstance(images, (str, os.PathLike, Image)):
        raise SettingError("images", images, "must be a list, also for one image")
    return list(images)


def _to_bytes(image: Tensor) -> Tensor:
    is_image = image.ndim == 3 and len(image) in (1, 3)
    if is_image and image.dtype == torch.uint8:
        return image
    if is_image and image.is_floating_point() and 0 <= image.min() <= image.max() <= 1:
        return image.mul(255).round().byte()
    given = f"{image.dtype} {tuple(image.shape)} from {image.min():g} to {image.max():g}"
    raise SettingError("images", given, "each must be (1 or 3, height, width), uint8 or with values from 0 to 1")
