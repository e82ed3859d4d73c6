"""Names and estimated costs of all networks, so that runs can be planned without importing torch.

The architectures are defined in `models`, `blocks` and `auxiliary`. Here, each network is described by a few numbers
measured at width 1 and by how they scale with the width, the image size and the number of classes. The estimates are
accurate to about a factor of two.
"""

from typing import NamedTuple

from unlocked.errors import SettingError, choose

SMALL_IMAGE = 64  # pixels; for images up to this size, ResNets have a stem that keeps the resolution


class Cost(NamedTuple):
    """The size of a network, and its cost for one sample."""

    parameters: float
    forward_macs: float  # multiply-adds of convolutions and linear layers
    activations: float  # floats kept for backward: outputs of convolution, normalisation, pooling and linear layers


class CostLaw(NamedTuple):
    """A network's costs at width 1. Each comment says what the value is multiplied by at another width.

    "Per pixel" means per pixel of the image. With ResNet's original stem it means per 4 × 4 pixels, because that
    reduces the resolution fourfold.
    """

    kernels: float = 0  # weights of convolutions, × width²
    macs: float = 0  # multiply-adds of convolutions per pixel, × width²
    maps: float = 0  # activations per pixel, × width
    dense: float = 0  # weights of linear layers between the first and the last, × width²
    units: float = 0  # activations whose number does not depend on the image size, × width
    first: float = 0  # units of a linear layer that is applied to the image itself, × width
    last: float = 0  # inputs of the layers that compute scores, × width × classes
    narrowest: float = 0  # smallest width; below it the costs stay constant
    pooled: float = 0  # most values to which `maps` are pooled, as inputs of layers that compute scores


class Network(NamedTuple):
    """A network as described to the plan."""

    title: str
    thinnest: int  # channels or units of the narrowest layer at width 1
    law: CostLaw
    blocks: int = 1
    largest_block: float = 1.0  # share of the parameters that are in the largest block
    family: str = ""  # title of the network of which it is a variant


RESNET18 = CostLaw(kernels=11.17e6, macs=542e3, maps=1200, last=512)
RESNET18_PLAIN = CostLaw(kernels=11.0e6, macs=536e3, maps=1100, last=512)
RESNET50 = CostLaw(kernels=23.5e6, macs=1.267e6, maps=6700, last=2048)

NETWORKS = {
    "mlp": Network("multilayer perceptron", 64, CostLaw(first=64, dense=4096, units=128, last=64)),
    "conv": Network("small convolutional net", 16, CostLaw(kernels=23.4e3, macs=2450, maps=56, last=64)),
    "resnet18": Network("ResNet-18", 64, RESNET18),
    "resnet50": Network("ResNet-50", 64, RESNET50),
    "resnet18_8": Network("ResNet-18, 8 blocks", 64, RESNET18, 8, 0.42, "ResNet-18"),
    "resnet18_16": Network("ResNet-18 without skips, 16 blocks", 64, RESNET18_PLAIN, 16, 0.21, "ResNet-18"),
    "resnet18_2": Network("ResNet-18, 2 blocks", 64, RESNET18, 2, 0.94, "ResNet-18"),
}
IN_BLOCKS = tuple(name for name, network in NETWORKS.items() if network.blocks > 1)  # built by `blocks`

# Costs by kind of auxiliary net and by network: the sum over all auxiliary nets, without the classifier.
HEADS = {
    "cnn": {
        "resnet18_8": CostLaw(kernels=240e3, macs=15.4e3, maps=230, last=900, narrowest=1 / 8),
        "resnet18_16": CostLaw(kernels=159e3, macs=11.6e3, maps=230, last=960, narrowest=1 / 4),
        "resnet18_2": CostLaw(kernels=32e3, macs=1780, maps=21, last=130, narrowest=1 / 8),
    },
    "mlp": {
        "resnet18_8": CostLaw(dense=20.5e6, units=27e3, last=7200),
        "resnet18_16": CostLaw(dense=14.7e6, units=36e3, last=7700),
        "resnet18_2": CostLaw(dense=2.62e6, units=3600, last=1000),
    },
    "linear": {
        "resnet18_8": CostLaw(maps=240, last=5600),
        "resnet18_16": CostLaw(maps=490, last=13.3e3),
        "resnet18_2": CostLaw(maps=33, last=512),
    },
    "copy": {
        "resnet18_8": CostLaw(kernels=66.1e6, macs=1.87e6, maps=2300, last=3600),
        "resnet18_16": CostLaw(kernels=137e6, macs=3.98e6, maps=4400, last=7700),
        "resnet18_2": CostLaw(kernels=10.5e6, macs=262e3, maps=250, last=512),
    },
    "predsim": {
        "resnet18_8": CostLaw(kernels=3.91e6, macs=258e3, maps=232, pooled=14e3),
        "resnet18_16": CostLaw(kernels=10.2e6, macs=553e3, maps=472, pooled=30e3),
        "resnet18_2": CostLaw(kernels=147e3, macs=36.9e3, maps=32, pooled=2048),
    },
}
# For the kinds that have a width of their own: the part of HEADS that is due to the layers which read the blocks'
# outputs. Of the factors of the width in it, one is the net's.
FIRST_LAYERS = {
    "cnn": {
        "resnet18_8": CostLaw(kernels=45e3, macs=7420),
        "resnet18_16": CostLaw(kernels=53e3, macs=7550),
        "resnet18_2": CostLaw(kernels=4100, macs=1020),
    },
    "mlp": {
        "resnet18_8": CostLaw(dense=5.77e6, units=5600),
        "resnet18_16": CostLaw(dense=6.82e6, units=13.3e3),
        "resnet18_2": CostLaw(dense=524e3, units=512),
    },
}
STEMS = {"small": 1, "original": 4}  # their strides: of a 3×3 convolution, and of a 7×7 convolution with max pooling
VARIANTS = ("default", "as_released")  # of details; as_released: as in the released code of the forward gradients paper


def add_network(name: str, like: str, blocks: int) -> None:
    """Describe a user's network by the costs of a built-in one."""
    template = NETWORKS[choose("costs_like", like, list_networks(in_blocks=blocks > 1))]
    NETWORKS[name] = template._replace(title=name, blocks=blocks, family="")
    for costs in (*HEADS.values(), *FIRST_LAYERS.values()) if blocks > 1 else ():
        costs[name] = costs[like]


def list_networks(in_blocks: bool) -> list[str]:
    return [name for name, network in NETWORKS.items() if (network.blocks > 1) == in_blocks]


def cost(
    name: str,
    auxiliary: str | None = None,
    *,
    classes: int,
    channels: int,
    size: int,
    width: float = 1.0,
    stride: int | None = None,
    auxiliary_width: float | None = None,
) -> Cost:
    """Return the cost of a network including its classifier, or of all its auxiliary nets of the kind `auxiliary`.

    `stride` is that of a stem in `STEMS`; None chooses by the size, as `models` does. `auxiliary_width` is the factor
    on the hidden channels or units of the auxiliary nets; None is `width`.
    """
    law = NETWORKS[name].law if auxiliary is None else HEADS[auxiliary][name]
    pixels = size**2 / (stride or STEMS["small" if size <= SMALL_IMAGE else "original"]) ** 2
    first = CostLaw()
    hidden_width = width
    if auxiliary in FIRST_LAYERS and auxiliary_width is not None:
        first = FIRST_LAYERS[auxiliary][name]
        hidden_width = auxiliary_width
    hidden_width = max(hidden_width, law.narrowest)

    def squared(whole: float, of_first: float) -> float:
        return ((whole - of_first) * hidden_width + of_first * width) * hidden_width

    linear = squared(law.dense, first.dense) + (law.first * channels * size**2 + law.last * classes) * hidden_width
    pooled = min(law.pooled, law.maps * pixels * hidden_width)
    linear += pooled * classes
    kernels = squared(law.kernels, first.kernels)
    macs = max(squared(law.macs, first.macs) * pixels, kernels)  # no map is smaller than one pixel
    activations = (law.maps * pixels + law.units - first.units) * hidden_width + first.units * width + pooled
    if stride == STEMS["original"] and auxiliary is None:
        outputs = NETWORKS[name].thinnest * width * size**2 / 4
        macs += 7 * 7 * channels * outputs
        activations += 2 * outputs
    return Cost(linear + kernels, linear + macs, activations)


def count_evaluation_values(name: str, size: int, width: float, stride: int | None = None) -> float:
    """Return the floats that torch reserves on a GPU to evaluate 512 images: nearly five times the first layer's."""
    is_strided = (stride or STEMS["small" if size <= SMALL_IMAGE else "original"]) > 1
    pixels = (size / (2 if is_strided else 1)) ** 2 if NETWORKS[name].law.maps else 1
    return 4.8 * 512 * NETWORKS[name].thinnest * width * pixels


def check_width(name: str, width: float) -> None:
    """Raise `SettingError` if a layer of the network would have no channels at this width."""
    scale_channels(NETWORKS[choose("model", name, NETWORKS)].thinnest, width)


def scale_channels(channels: int, width: float) -> int:
    """Return `channels` times the width factor, rounded. Raises `SettingError` if that is zero."""
    if not (0 < width < 1e6 and round(channels * width)):
        raise SettingError("width", width, f"must leave at least one of {channels} channels, so {1 / channels} or more")
    return round(channels * width)
