"""The auxiliary nets' pooling. torch's adaptive one is up to 20 times slower on CPUs, and not repeatable on GPUs."""

from torch import Tensor, nn
from torch.nn import functional


class Pool2x2(nn.AdaptiveAvgPool2d):
    """Average pooling to 2×2. On a CPU, outputs and gradients have the bits of its base class."""

    def __init__(self) -> None:
        super().__init__(2)

    def forward(self, input: Tensor) -> Tensor:
        height, width = input.shape[-2:]
        if height != width or width not in (1, 2, 4, 8, 16, 32):  # only a division by a power of two is exact
            return super().forward(input)
        if width == 1:
            return input.expand(-1, -1, 2, 2).contiguous()  # a copy, which the next layer may change in place
        if not input.is_cpu:  # the compiler fuses a mean with the layer before it
            return input.unflatten(3, (2, -1)).unflatten(2, (2, -1)).mean((3, 5))
        pooled = functional.avg_pool2d(input, width // 2)
        # This view gives the small gradient the layout of the maps. Otherwise torch transposes the large one twice.
        return pooled.as_strided(pooled.shape, pooled.stride())


def speed_up_pooling_(net: nn.Module) -> None:
    for parent in [*net.modules()]:
        for name, layer in [*parent.named_children()]:
            if type(layer) is nn.AdaptiveAvgPool2d and layer.output_size == 2:
                parent.add_module(name, Pool2x2())
