"""Auxiliary nets: small nets that compute class scores from a block's output, so that each block has a local loss.

The auxiliary net of the last block is the classifier of the whole net. `register` adds a kind of auxiliary net.
"""

import copy
import math
from collections.abc import Callable, Sequence
from inspect import signature

import torch
from torch import nn

from unlocked import registry
from unlocked.errors import choose
from unlocked.vision import predsim
from unlocked.vision.blocks import Blocks, normalisation
from unlocked.vision.models import build_dense, check_logits, fresh_weights, reinitialise_
from unlocked.vision.networks import HEADS

HIDDEN = {"cnn": 32, "mlp": 1024}  # hidden channels or units at width 1
SMALLEST_HIDDEN = 4
_Build = Callable[..., nn.Module]


def register(name: str, *, label: str = "", colour: str = "", costs_like: str = "cnn") -> Callable[[_Build], _Build]:
    """Return a decorator that registers a function `(channels, classes) -> nn.Module` as a kind of auxiliary net.

    The function may also take `hidden` (as for `cnn`), `norm`, `remaining`, `released` and `sides`; see `build`.

    Args:
        name: Its name in settings: lower-case letters, digits and underscores.
        label: Its name in tables and legends; by default `name`.
        colour: Its colour in figures, as #RRGGBB.
        costs_like: The built-in one by which time and memory are estimated, e.g. for Slurm.
    """
    registry.check("auxiliary net", name, _BUILDERS)
    registry.set_look("auxiliary net", name, label, colour)

    def add(function: _Build) -> _Build:
        HEADS.setdefault(name, HEADS[choose("costs_like", costs_like, HEADS)])
        _BUILDERS[name] = function
        return function

    return add


def build(
    name: str,
    *,
    channels: int,
    classes: int,
    hidden: int,
    norm: str,
    remaining: Sequence[nn.Module] = (),
    released: bool = False,
    init: str = "default",
    sides: Sequence[int] = (32, 32),
) -> nn.Module:
    """Build one auxiliary net, which maps (N, channels, any height, any width) to scores (N, classes).

    There are five kinds:
        `cnn`: a 1×1 convolution to `hidden` channels, three 3×3 convolutions with stride 2, pooling to 2×2, and a
            linear layer. The convolutions have no bias; each is followed by normalisation and ReLU.
        `mlp`: pooling to 2×2, three dense layers of `hidden` units with ReLU, and a linear layer.
        `linear`: normalisation, pooling to 2×2, and a linear layer.
        `copy`: the architecture of the blocks after this one, followed by a classifier.
        `predsim`: pooling and a linear layer, with a loss that also compares the samples of a batch, see `predsim`.
    The pooling is adaptive: feature maps smaller than 2×2 are repeated.

    Args:
        name: The kind of auxiliary net.
        channels: Channels of the block's output.
        classes: Number of classes.
        hidden: Hidden channels of `cnn` or hidden units of `mlp`; the other kinds ignore it.
        norm: Normalisation layers, `batch` or `group`.
        remaining: The blocks after this one; only `copy` uses them.
        released: Follow the released code of the paper: `mlp` has BatchNorm instead of biases, and `copy` starts with
            the weights of `remaining` instead of new ones.
        init: How weights are initialised, see `models.reinitialise_`.
        sides: Height and width of the block's output; only `predsim` uses them.
    """
    function = _BUILDERS[choose("auxiliary", name, _BUILDERS)]
    offered = {"hidden": hidden, "norm": norm, "remaining": remaining, "released": released, "sides": sides}
    net = function(channels, classes, **{key: offered[key] for key in offered if key in signature(function).parameters})
    check_logits("auxiliary net", name, net, (channels, *sides), classes)
    if init != "default":
        reinitialise_(net[-1] if name == "copy" and released else net, init)
    return net


def build_all(
    name: str,
    network: Blocks,
    *,
    classes: int,
    seed: int | None = None,
    released: bool = False,
    width: float | None = None,
    size: int = 32,
) -> nn.ModuleList:
    """Build one auxiliary net per block of `network`. The last one is always the classifier, whatever `name` is.

    The number of hidden channels or units is `HIDDEN` times `width` (None: the network's), half of that for a net of
    16 blocks, and at least 4. Each auxiliary net is initialised from a separate seed derived from `seed`. `size` is the
    height and width of the images, to which `predsim` fits its pooling.
    """
    full = HIDDEN.get(name, HIDDEN["cnn"]) // (2 if len(network.modules) == 16 else 1)
    hidden = max(SMALLEST_HIDDEN, round(full * (network.width if width is None else width)))
    auxiliaries = nn.ModuleList()
    for index, channels in enumerate(network.channels[:-1]):
        with fresh_weights(seed, "auxiliaries", index):
            remaining = network.modules[index + 1 :]
            side = math.ceil(size / network.strides[index]) if network.strides else size
            auxiliary = build(
                name,
                channels=channels,
                classes=classes,
                hidden=hidden,
                norm=network.norm,
                remaining=remaining,
                released=released,
                init=network.init,
                sides=(side, side),
            )
        auxiliaries.append(auxiliary)
    with fresh_weights(seed, "classifier"):
        auxiliaries.append(classifier(network.channels[-1], classes, network.norm))
        if network.init != "default":
            reinitialise_(auxiliaries[-1], network.init)
    return auxiliaries


def classifier(channels: int, classes: int, norm: str = "batch", pixels: int = 1) -> nn.Module:
    """Build a classifier: normalisation (as in the released code), average pooling to pixels × pixels, linear layer."""
    linear = nn.Linear(channels * pixels**2, classes)
    return nn.Sequential(normalisation(norm, channels), nn.AdaptiveAvgPool2d(pixels), nn.Flatten(), linear)


def _linear(channels: int, classes: int, norm: str) -> nn.Module:
    return classifier(channels, classes, norm, pixels=2)


def _mlp(channels: int, classes: int, hidden: int, released: bool) -> nn.Module:
    layers = build_dense(4 * channels, hidden, hidden, hidden, classes, normalised=released)
    return nn.Sequential(nn.AdaptiveAvgPool2d(2), nn.Flatten(), *layers)


def _predsim(channels: int, classes: int, sides: Sequence[int]) -> nn.Module:
    return predsim.build_for_maps(channels, sides, classes)


def _cnn(channels: int, classes: int, hidden: int, norm: str) -> nn.Module:
    layers = [nn.Conv2d(channels, hidden, 1, bias=False), normalisation(norm, hidden), nn.ReLU()]
    for _ in range(3):
        layers += [nn.Conv2d(hidden, hidden, 3, 2, padding=1, bias=False), normalisation(norm, hidden), nn.ReLU()]
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(2), nn.Flatten(), nn.Linear(4 * hidden, classes))


def _copy(channels: int, classes: int, norm: str, remaining: Sequence[nn.Module], released: bool) -> nn.Module:
    body = nn.Sequential(*map(copy.deepcopy, remaining))
    if not released:
        reinitialise_(body)
    with torch.no_grad():
        last = body.eval()(torch.zeros(1, channels, 8, 8)).shape[1]
    return nn.Sequential(*body, classifier(last, classes, norm)).train()


_BUILDERS: dict[str, _Build] = {"cnn": _cnn, "mlp": _mlp, "linear": _linear, "copy": _copy, "predsim": _predsim}
