"""Tests what the plan assumes about networks against the real ones: names, and costs within a factor of two."""

from collections.abc import Sequence

import pytest
import torch
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from unlocked.errors import SettingError
from unlocked.vision import auxiliary, blocks, models, networks
from unlocked.vision.networks import HEADS, IN_BLOCKS, NETWORKS, Cost, list_networks

KEPT = (nn.Conv2d, nn.BatchNorm2d, nn.GroupNorm, nn.MaxPool2d, nn.AdaptiveAvgPool2d, nn.Linear)
SHAPE = ("classes", "channels", "size", "width")
SMALL = [(10, 1, 8, 1.0), (10, 1, 14, 1.0), (10, 1, 8, 0.25), (10, 3, 32, 0.5)]
RESNETS = [(10, 1, 8, 0.125), (10, 1, 14, 0.375), (10, 3, 32, 0.25), (10, 3, 32, 1.0), (1000, 3, 32, 1.0)]
LARGE = [(1000, 3, 224, 1.0)]
IN_BLOCKS_SHAPES = [*RESNETS, (10, 1, 8, 0.0625), (10, 1, 14, 0.0625), (10, 3, 32, 0.0625), (10, 1, 8, 1.0)]


def measured(module: nn.Module, images: torch.Tensor) -> tuple[Cost, torch.Tensor]:
    """Return the cost of one sample in a real module, and its outputs. Works on tensors without storage."""
    outputs: list[int] = []
    layers = [layer for layer in module.modules() if isinstance(layer, KEPT)]
    hooks = [layer.register_forward_hook(lambda *call: outputs.append(call[2].numel())) for layer in layers]
    with FlopCounterMode(display=False) as counter, torch.no_grad():
        after = module.eval()(images)
    for hook in hooks:
        hook.remove()
    return Cost(sum(p.numel() for p in module.parameters()), counter.get_total_flops() // 2, sum(outputs)), after


def assert_close(estimate: Cost, real: Sequence[Cost]) -> None:
    for field, guessed, parts in zip(Cost._fields, estimate, zip(*real, strict=True), strict=True):
        assert sum(parts) / 2 < guessed < sum(parts) * 2, field


@pytest.mark.parametrize(
    ("name", "shape"),
    [
        *((name, shape) for name in ("mlp", "conv") for shape in SMALL),
        *(("resnet18", shape) for shape in RESNETS + LARGE),
        *(("resnet50", shape) for shape in LARGE),
    ],
)
def test_costs_of_whole_nets(name: str, shape: tuple) -> None:
    settings = dict(zip(SHAPE, shape, strict=True))
    with torch.device("meta"):
        real, _ = measured(models.build(name, **settings), torch.empty(1, shape[1], shape[2], shape[2]))
    assert_close(networks.cost(name, **settings), [real])


@pytest.mark.parametrize("kind", HEADS)
@pytest.mark.parametrize("name", IN_BLOCKS)
def test_costs_of_nets_in_blocks(name: str, kind: str) -> None:
    """Each shape meets each net and each kind of auxiliary net."""
    first = ([*HEADS].index(kind) + [*IN_BLOCKS].index(name)) % 3
    for shape in IN_BLOCKS_SHAPES[first::3]:
        assert_costs_of_blocks(name, kind, shape)


@pytest.mark.parametrize(
    ("shape", "stem", "auxiliary_width"),
    [
        ((10, 3, 224, 1.0), "original", None),
        ((10, 3, 64, 0.125), "original", 1.0),
        ((10, 3, 32, 0.25), "original", None),
        ((10, 3, 128, 0.25), "small", None),
        ((10, 3, 32, 4.0), "small", 0.25),
        ((10, 1, 14, 0.0625), "small", 1.0),
    ],
    ids=str,
)
@pytest.mark.parametrize(("name", "kind"), [("resnet18_8", "cnn"), ("resnet18_16", "mlp"), ("resnet18_8", "predsim")])
def test_costs_follow_stem_and_auxiliary_width(name, kind, shape, stem, auxiliary_width) -> None:
    assert_costs_of_blocks(name, kind, shape, stem, auxiliary_width)


def assert_costs_of_blocks(name, kind, shape, stem="small", auxiliary_width=None) -> None:
    settings = dict(zip(SHAPE, shape, strict=True))
    settings |= {"stride": networks.STEMS[stem], "auxiliary_width": auxiliary_width}
    with torch.device("meta"):
        network = blocks.build(name, channels=shape[1], width=shape[3], stem=stem)
        heads = auxiliary.build_all(kind, network, classes=shape[0], size=shape[2], width=auxiliary_width)
        features = torch.empty(1, shape[1], shape[2], shape[2])
    body = []
    tops = []
    for block, head in zip(network.modules, heads, strict=True):
        cost, features = measured(block, features)
        body.append(cost)
        parts = head.children() if kind == "predsim" and head is not heads[-1] else [head]
        tops.append(Cost(*map(sum, zip(*(measured(part, features)[0] for part in parts), strict=True))))
    assert_close(networks.cost(name, **settings), [*body, tops[-1]])
    assert_close(networks.cost(name, kind, **settings), tops[:-1])


@pytest.mark.parametrize("name", IN_BLOCKS)
def test_count_and_largest_of_the_blocks(name: str) -> None:
    net = blocks.build(name, width=1 / 4, seed=0)
    sizes = [sum(p.numel() for p in block.parameters()) for block in net.modules]
    assert len(sizes) == NETWORKS[name].blocks
    assert max(sizes) / sum(sizes) == pytest.approx(NETWORKS[name].largest_block, rel=0.03)


@pytest.mark.parametrize("name", NETWORKS)
def test_widths_are_refused_where_building_refuses_them(name: str) -> None:
    def build(width: float) -> None:
        if name not in IN_BLOCKS:
            models.build(name, classes=10, channels=3, size=8, width=width)
        else:
            blocks.build(name, width=width)

    thinnest = 1 / NETWORKS[name].thinnest
    for act in (build, lambda width: networks.check_width(name, width)):
        act(0.51 * thinnest)
        for width in (0.5 * thinnest, 0.0, -1.0, float("nan"), float("inf")):
            with pytest.raises(SettingError, match=r"width = .*must leave at least one of \d+ channels, so .* or more"):
                act(width)


def test_names_are_those_that_can_be_built() -> None:
    assert list(models.MODELS) == list_networks(in_blocks=False)
    with pytest.raises(SettingError, match="model = 'vgg'"):
        networks.check_width("vgg", 1.0)
