"""The auxiliary nets' pooling. torch's adaptive one is up to 20 times slower on CPUs, and not repeatable on GPUs."""

import math

import torch
from torch import Tensor, nn
from torch.nn import functional


class RepeatablePool(nn.AdaptiveAvgPool2d):
    """Adaptive average pooling to (height, width), whose gradient has the same bits every time, also on a GPU."""

    def forward(self, input: Tensor) -> Tensor:
        return super().forward(input) if input.is_cpu else pool_by_means(input, *self.output_size)


class Pool2x2(RepeatablePool):
    """Average pooling to 2×2. On a CPU, outputs and gradients have the bits of torch's adaptive pooling."""

    def __init__(self) -> None:
        super().__init__((2, 2))

    def forward(self, input: Tensor) -> Tensor:
        height, width = input.shape[-2:]
        if height == width == 1:
            return input.expand(-1, -1, 2, 2).contiguous()  # a copy, which the next layer may change in place
        is_exact = height == width and width in (2, 4, 8, 16, 32)  # only a division by a power of two is exact
        if not (input.is_cpu and is_exact):
            return super().forward(input)
        pooled = functional.avg_pool2d(input, width // 2)
        # This view gives the small gradient the layout of the maps. Otherwise torch transposes the large one twice.
        return pooled.as_strided(pooled.shape, pooled.stride())


def pool_by_means(maps: Tensor, rows: int, columns: int) -> Tensor:
    """Pool (N, C, H, W) to (N, C, rows, columns) by means, which the compiler fuses with the layer before them."""
    height, width = maps.shape[2:]
    if height % rows == width % columns == 0:
        return maps.unflatten(3, (columns, -1)).unflatten(2, (rows, -1)).mean((3, 5))
    for dim, length, count in ((2, height, rows), (3, width, columns)):
        windows = ((k * length // count, math.ceil((k + 1) * length / count)) for k in range(count))
        maps = torch.stack([maps.narrow(dim, start, stop - start).mean(dim) for start, stop in windows], dim)
    return maps


def speed_up_pooling_(net: nn.Module) -> None:
    for parent in [*net.modules()]:
        for name, layer in [*parent.named_children()]:
            size = layer.output_size if type(layer) is nn.AdaptiveAvgPool2d else 1  # torch pools to 1×1 by a mean
            if size != 1:
                parent.add_module(name, Pool2x2() if size == 2 else RepeatablePool(size))
