"""Models that are trained end to end, from a tiny perceptron to torchvision's ResNets.

Every model maps images (B, channels, size, size) to logits (B, classes). `register` adds one.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
lazy from torchvision.models import resnet

from unlocked import registry, seeding
from unlocked._utils.generators import GlobalGenerators, TorchGenerators
from unlocked.errors import choose, format_with_type
from unlocked.vision.module_state import copy_module
from unlocked.vision.networks import NETWORKS, SMALL_IMAGE, add_network, scale_channels

_Build = Callable[[int, int, int, float], nn.Module]
MLP_UNITS = (64, 64)
CONV_STAGES = ((16, 1), (32, 2), (64, 2))  # channels at width 1, and stride
RESNET_PLANES = (64, 128, 256, 512)
SIMD_WIDTH = 16  # float32 values in the widest vector registers (AVX-512)


@contextmanager
def fresh_weights(seed: int | None, *names: str | int, parameters: Iterable[Tensor] = ()) -> Iterator[None]:
    """Seed torch's global generators within a `with` block, e.g. to initialise weights, and restore them afterwards.

    Args:
        seed: The run's seed. If it is None, the generators are neither seeded nor restored.
        names: Distinguish different uses of the same seed; each combination gives different random numbers.
        parameters: Tensors that are initialised in place within the block. The generators of their GPUs are seeded and
            restored too.
    """
    if seed is None:
        yield
        return
    generators = TorchGenerators(parameter.device for parameter in parameters)
    with generators.forked():
        generators.seed(seeding.integer(seed, *names))
        yield


@contextmanager
def seeded_globally(seed: int) -> Iterator[None]:
    """Seed the generators of torch, NumPy and Python, from which users' code may draw, and restore them afterwards."""
    generators = GlobalGenerators()
    with generators.forked():
        generators.seed(seed)
        yield


def reinitialise_(module: nn.Module, init: str = "default") -> None:
    """Initialise the weights of all layers again, in place.

    `init` is `default` for torch's initialisation, or `as_released` for that of the released code of the forward
    gradients paper: weights of convolutions and linear layers are uniform in ±√(6 / inputs), which is √6 times larger
    than torch's default, and their biases are 0.01.
    """
    for layer in module.modules():
        if init == "as_released" and isinstance(layer, (nn.Conv2d, nn.Linear)):
            nn.init.kaiming_uniform_(layer.weight)
            if layer.bias is not None:
                nn.init.constant_(layer.bias, 0.01)
        elif hasattr(layer, "reset_parameters"):
            layer.reset_parameters()


def build(
    name: str, *, classes: int, channels: int, size: int, width: float = 1.0, seed: int | None = None
) -> nn.Module:
    """Build a newly initialised model for images (channels, size, size), on the CPU and in training mode.

    Args:
        name: A key of `MODELS`.
        classes: Number of classes.
        channels: Channels of the images.
        size: Height and width of the images in pixels.
        width: Factor on the number of channels or hidden units.
        seed: Seed of the initialisation, which then leaves torch's global generator unchanged. None draws from the
            global generator.

    Raises:
        SettingError: If the name is unknown or the width leaves a layer without channels.
    """
    make = MODELS[choose("model", name, MODELS)]
    with fresh_weights(seed, "init"):
        return check_logits("model", name, make(classes, channels, size, width), (channels, size, size), classes)


def register(name: str, *, label: str = "", colour: str = "", costs_like: str = "conv") -> Callable[[_Build], _Build]:
    """Return a decorator that registers a function `(classes, channels, size, width) -> nn.Module` for gossip's runs.

    Args:
        name: Its name in settings: lower-case letters, digits and underscores.
        label: Its name in tables and legends; by default `name`.
        colour: Its colour in figures, as #RRGGBB.
        costs_like: The built-in one by which time and memory are estimated, e.g. for Slurm.
    """
    registry.check("model", name, NETWORKS)
    registry.set_look("model", name, label, colour)

    def add(function: _Build) -> _Build:
        add_network(name, costs_like, blocks=1)
        MODELS[name] = function
        return function

    return add


def try_module(kind: str, name: str, module: nn.Module, inputs: Tensor) -> Any:
    """Return the output of a copy of a user's module. Raises `SettingError` if it cannot take these inputs."""
    try:
        with torch.no_grad():
            return copy_module(module).eval()(inputs)
    except Exception as error:
        registry.require(
            kind, name, False, f"must give a module for inputs {tuple(inputs.shape)}: {format_with_type(error)}"
        )


def check_logits(kind: str, name: str, module: nn.Module, shape: tuple[int, ...], classes: int) -> nn.Module:
    """Return a module. If it is a user's, first check that it maps samples of this shape to logits."""
    if registry.ORIGINS.get((kind, name)):
        logits = try_module(kind, name, module, torch.zeros(2, *shape))
        registry.check_shape(kind, name, logits, (2, classes), "the logits of two samples")
        if any(map(nn.parameter.is_lazy, module.parameters())):
            module.eval()(torch.zeros(2, *shape))
            module.train()
        unstride_narrow_(module)
    return module


def unstride_narrow_(module: nn.Module) -> None:
    """Give a user's narrow, strided 1×1 convolutions the workaround of `Shortcut`, or the process may crash."""
    for layer in module.modules():
        is_pointwise = isinstance(layer, nn.Conv2d) and (layer.kernel_size, layer.padding) == ((1, 1), (0, 0))
        if is_pointwise and layer.stride != (1, 1) and layer.in_channels // layer.groups < SIMD_WIDTH:
            layer.register_forward_pre_hook(lambda _, x, stride=layer.stride: functional.avg_pool2d(x[0], 1, stride))
            layer.stride = (1, 1)


def build_dense(*sizes: int, normalised: bool = False) -> nn.Sequential:
    """Build linear layers of the given sizes, which map (N, first size) to (N, last size), with ReLU between them.

    If `normalised`, there is BatchNorm before every ReLU, and only the last layer has a bias.
    """
    layers: list[nn.Module] = []
    for before, after in pairwise(sizes[:-1]):
        layers.append(nn.Linear(before, after, bias=not normalised))
        if normalised:
            layers.append(nn.BatchNorm1d(after))
        layers.append(nn.ReLU())
    return nn.Sequential(*layers, nn.Linear(*sizes[-2:]))


def _mlp(classes: int, channels: int, size: int, width: float) -> nn.Module:
    """Build a perceptron with two hidden layers of 64 × width units and ReLU."""
    hidden = (scale_channels(units, width) for units in MLP_UNITS)
    return nn.Sequential(nn.Flatten(), *build_dense(channels * size**2, *hidden, classes))


def _conv(classes: int, channels: int, _size: int, width: float) -> nn.Module:
    """Build a net of three 3×3 convolutions with GroupNorm and ReLU, average pooling and a linear layer.

    The convolutions have 16, 32 and 64 × width channels; the last two have stride 2.
    """
    layers: list[nn.Module] = []
    for planes, stride in CONV_STAGES:
        outputs = scale_channels(planes, width)
        norm = nn.GroupNorm(math.gcd(4, outputs), outputs)  # four groups if the channels can be divided by 4
        layers += [nn.Conv2d(channels, outputs, 3, stride, padding=1, bias=False), norm, nn.ReLU()]
        channels = outputs
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, classes))


def _resnet(
    block_name: str, blocks: tuple[int, ...], classes: int, channels: int, size: int, width: float
) -> nn.Module:
    """Build a ResNet from torchvision's blocks, with any width and any number of image channels.

    torchvision's own class only supports 64, 128, 256 and 512 planes and 3 image channels. The modules have the same
    names as there, so for images above 64 pixels and at width 1 the weights are interchangeable with torchvision's.
    For images of up to 64 pixels, the net has the stem of the CIFAR ResNets: a 3×3 convolution with stride 1 and no
    max-pooling.
    """
    block = getattr(resnet, block_name)
    small = size <= SMALL_IMAGE
    kernel, stride = (3, 1) if small else (7, 2)
    inputs = scale_channels(RESNET_PLANES[0], width)
    net: OrderedDict[str, nn.Module] = OrderedDict()
    net["conv1"] = nn.Conv2d(channels, inputs, kernel, stride, padding=kernel // 2, bias=False)
    net["bn1"] = nn.BatchNorm2d(inputs)
    net["relu"] = nn.ReLU(inplace=True)
    net["maxpool"] = nn.Identity() if small else nn.MaxPool2d(3, stride=2, padding=1)
    for stage, planes in enumerate(RESNET_PLANES):
        net[f"layer{stage + 1}"] = _build_stage(
            block, inputs, scale_channels(planes, width), blocks[stage], stride=min(stage, 1) + 1
        )
        inputs = scale_channels(planes, width) * block.expansion
    net |= {"avgpool": nn.AdaptiveAvgPool2d(1), "flatten": nn.Flatten(), "fc": nn.Linear(inputs, classes)}
    for module in nn.Sequential(net).modules():
        if isinstance(module, nn.Conv2d):
            nn.init.kaiming_normal_(module.weight, mode="fan_out", nonlinearity="relu")
    return nn.Sequential(net)


class Shortcut(nn.Sequential):
    """The shortcut of a residual block: a strided 1×1 convolution with normalisation.

    This works around an error in oneDNN 3.12: for such a convolution in channels-last format, it writes the weight
    gradient beyond the end of its buffer if there are fewer channels than a vector register holds. With so few
    channels, the pixels that the stride would skip are therefore removed first, and the convolution has stride 1. The
    result is the same up to rounding.
    """

    def __init__(self, inputs: int, outputs: int, stride: int, normalisation: nn.Module) -> None:
        skipped = stride if inputs < SIMD_WIDTH else 1
        super().__init__(nn.Conv2d(inputs, outputs, 1, stride // skipped, bias=False), normalisation)
        self.skipped = skipped

    def forward(self, inputs: Tensor) -> Tensor:
        if self.skipped > 1:  # 1×1 pooling selects the pixels; unlike slicing, its gradient keeps the memory format
            inputs = functional.avg_pool2d(inputs, 1, self.skipped)
        return super().forward(inputs)


def _build_stage(block: type[nn.Module], inputs: int, planes: int, blocks: int, stride: int) -> nn.Sequential:
    """Build a stage of `blocks` residual blocks. If the first one changes the shape, its shortcut is a convolution."""
    outputs = planes * block.expansion
    shortcut = None
    if stride != 1 or inputs != outputs:
        shortcut = Shortcut(inputs, outputs, stride, nn.BatchNorm2d(outputs))
    rest = (block(outputs, planes) for _ in range(blocks - 1))
    return nn.Sequential(block(inputs, planes, stride, shortcut), *rest)


MODELS: dict[str, _Build] = {  # arguments: classes, channels, size, width
    "mlp": _mlp,
    "conv": _conv,
    "resnet18": partial(_resnet, "BasicBlock", (2, 2, 2, 2)),
    "resnet50": partial(_resnet, "Bottleneck", (3, 4, 6, 3)),
}
