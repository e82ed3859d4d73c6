"""ResNet-18 divided into blocks that can be trained separately.

The classifier does not belong to a block: it is the last auxiliary net (`unlocked.vision.auxiliary`).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from unlocked import registry
from unlocked.errors import choose
from unlocked.vision.models import RESNET_PLANES, Shortcut, fresh_weights, reinitialise_, try_module, unstride_narrow_
from unlocked.vision.networks import IN_BLOCKS, NETWORKS, STEMS, add_network, scale_channels

_Build = Callable[[int, float], Sequence[nn.Module]]
_CHAINS: dict[str, _Build] = {}  # users' nets
_PROBE_SIZE = 64  # pixels of the images by which their channels and strides are found


@dataclass(frozen=True)
class Blocks:
    """A net as a chain of blocks.

    Block k, `modules[k]`, has an output of shape (N, `channels[k]`, height, width), which is the input of block k + 1.
    Height and width are those of the image divided by `strides[k]`, rounded up.
    """

    width: float
    norm: str
    modules: nn.ModuleList
    channels: tuple[int, ...]
    init: str = "default"
    strides: tuple[int, ...] = ()


def build(
    name: str,
    *,
    channels: int = 3,
    width: float = 1.0,
    norm: str = "batch",
    init: str = "default",
    seed: int | None = None,
    stem: str = "small",
) -> Blocks:
    """Build the blocks of a ResNet-18. Its convolutions have no bias.

    With the classifier of `auxiliary.build_all`, 10 classes, 3 image channels and the small stem, the net has
    11,174,986 parameters, or 11,001,162 without skip connections.

    Args:
        name: How the net is divided. `resnet18_8`: one block per residual block. `resnet18_16`: one block per
            convolution, without skip connections. `resnet18_2`: two blocks of four residual blocks each. The stem
            always belongs to the first block.
        channels: Channels of the images, which have shape (N, channels, size, size). Any size works:
            strided convolutions leave at least one pixel.
        width: Factor on the channels of every layer; the paper uses 1.
        norm: `batch`, or `group`, with which the samples of a batch do not affect each other.
        init: How weights are initialised (see `models.reinitialise_`), also in these blocks' auxiliary nets.
        seed: Seed of the initialisation, which then leaves torch's global generators unchanged. None draws from the
            global generators.
        stem: `small` is a 3×3 convolution, which keeps the resolution. `original` is that of He et al. for large
            images: a 7×7 convolution with stride 2, and max pooling.

    Raises:
        SettingError: If the name is unknown or the width leaves a layer without channels.
    """
    if name in _CHAINS:
        registry.require("model", name, stem == "small", "has its own first layers: set model.stem=small")
        with fresh_weights(seed, "blocks"):
            return _build_chain(name, channels, width, norm, init)
    plain = choose("model", name, IN_BLOCKS) == "resnet18_16"
    before = scale_channels(RESNET_PLANES[0], width)
    units: list[tuple[nn.Module, int]] = []  # modules and their output channels
    is_small = choose("stem", stem, STEMS) == "small"
    strides = [STEMS[stem]]  # of the stem, then of every unit
    with fresh_weights(seed, "blocks"):
        first = _build_conv_layer(channels, before, 1, norm) if is_small else _original_stem(channels, before, norm)
        for stage, planes in enumerate(RESNET_PLANES):
            for position in range(4 if plain else 2):
                stride = 2 if stage > 0 and position == 0 else 1
                after = scale_channels(planes, width)
                unit = (_build_conv_layer if plain else ResidualBlock)(before, after, stride, norm)
                units.append((unit if units else nn.Sequential(first, unit), after))
                strides.append(strides[-1] * stride)
                before = after
        if init != "default":
            reinitialise_(nn.ModuleList(unit for unit, _ in units), init)
    if name == "resnet18_2":
        units = [(nn.Sequential(*(unit for unit, _ in half)), half[-1][1]) for half in (units[:4], units[4:])]
        strides = strides[::4]
    modules, all_channels = zip(*units, strict=True)
    return Blocks(width, norm, nn.ModuleList(modules), all_channels, init, tuple(strides[1:]))


def register(
    name: str, *, label: str = "", colour: str = "", costs_like: str = "resnet18_8"
) -> Callable[[_Build], _Build]:
    """Return a decorator that registers a function `(channels, width) -> blocks` for runs of forward gradients.

    The blocks are two or more modules that map feature maps (N, C, H, W) of any size to such; a classifier is added.

    Args:
        name: Its name in settings: lower-case letters, digits and underscores.
        label: Its name in tables and legends; by default `name`.
        colour: Its colour in figures, as #RRGGBB.
        costs_like: The built-in one by which time and memory are estimated, e.g. for Slurm.
    """
    registry.check("model", name, NETWORKS)
    registry.set_look("model", name, label, colour)

    def add(function: _Build) -> _Build:
        with fresh_weights(0):
            count = len(function(3, 1.0))
        registry.require("model", name, count > 1, "must have at least two blocks")
        add_network(name, costs_like, count)
        _CHAINS[name] = function
        return function

    return add


def _build_chain(name: str, channels: int, width: float, norm: str, init: str) -> Blocks:
    modules = nn.ModuleList(_CHAINS[name](channels, width))
    unstride_narrow_(modules)
    if init != "default":
        reinitialise_(modules, init)
    features = torch.zeros(2, channels, _PROBE_SIZE, _PROBE_SIZE)
    shapes = []
    for index, block in enumerate(modules):
        features = try_module("model", name, block, features)
        registry.require("model", name, getattr(features, "ndim", 0) == 4, f"block {index} must return (N, C, H, W)")
        shapes.append((features.shape[1], max(1, _PROBE_SIZE // features.shape[2])))
    all_channels, strides = zip(*shapes, strict=True)
    return Blocks(width, norm, modules, all_channels, init, strides)


def _original_stem(channels: int, after: int, norm: str) -> nn.Sequential:
    convolution = nn.Conv2d(channels, after, 7, 2, padding=3, bias=False)
    return nn.Sequential(convolution, normalisation(norm, after), nn.ReLU(), nn.MaxPool2d(3, 2, padding=1))


def _build_conv_layer(before: int, after: int, stride: int, norm: str) -> nn.Sequential:
    """Build a 3×3 convolution with normalisation and ReLU: the stem, or one layer of a ResNet-18 without skips."""
    convolution = nn.Conv2d(before, after, 3, stride, padding=1, bias=False)
    return nn.Sequential(convolution, normalisation(norm, after), nn.ReLU())


class ResidualBlock(nn.Module):
    """The basic block of ResNet-18 (He et al. 2016): two 3×3 convolutions and a shortcut connection."""

    def __init__(self, before: int, after: int, stride: int, norm: str) -> None:
        super().__init__()
        self.body = nn.Sequential(
            *_build_conv_layer(before, after, stride, norm), *_build_conv_layer(after, after, 1, norm)[:2]
        )
        changes = stride != 1 or before != after
        self.shortcut = Shortcut(before, after, stride, normalisation(norm, after)) if changes else nn.Sequential()

    def forward(self, inputs: Tensor) -> Tensor:
        return torch.relu(self.body(inputs) + self.shortcut(inputs))


def normalisation(norm: str, channels: int) -> nn.Module:
    """Return a normalisation layer, BatchNorm (`batch`) or GroupNorm (`group`), for `channels` channels.

    GroupNorm has at most 8 groups of at least 4 channels each, because a group of a single value, as in a feature map
    of one pixel, would be normalised to zero. Layers that cannot be divided like this have one group.
    """
    if norm == "batch":
        return nn.BatchNorm2d(channels)
    groups = max(g for g in range(1, 9) if channels % g == 0 and (g == 1 or channels // g >= 4))
    return nn.GroupNorm(groups, channels)
