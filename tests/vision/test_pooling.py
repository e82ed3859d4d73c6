"""Tests the pooling that a GPU takes against torch's adaptive one."""

import pytest
import torch

from unlocked.vision.pooling import pool_by_means


@pytest.mark.parametrize(
    ("sides", "pooled"), [((8, 8), (2, 2)), ((32, 32), (4, 8)), ((7, 7), (2, 2)), ((1, 5), (2, 3))]
)
def test_means_are_adaptive_pooling(sides, pooled):
    maps = torch.randn(2, 3, *sides, generator=torch.Generator().manual_seed(0))
    torch.testing.assert_close(pool_by_means(maps, *pooled), torch.nn.functional.adaptive_avg_pool2d(maps, pooled))
