"""Tests forward mode on nets with random layers and attention, whose masks must be the same in all passes."""

from typing import Any

import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from forward_gradient.conftest import assert_same
from unlocked.errors import SettingError
from unlocked.forward_gradient import Estimate, Method, estimate, heads


def dense(*norm: nn.Module) -> nn.Module:
    return nn.Sequential(nn.Linear(8, 8), *norm, nn.ReLU(), nn.Dropout(0.3))


def encoder() -> nn.Module:
    return nn.TransformerEncoderLayer(8, 2, 8, dropout=0.2, batch_first=True)


class Functional(nn.Module):
    """Applies dropout without a module for it, to a tensor that is transposed in memory."""

    def forward(self, inputs: Tensor) -> Tensor:
        return functional.dropout(inputs.T, 0.3).T


NETS = {
    "dropout": ([dense(nn.LayerNorm(8)) for _ in range(3)], (6, 8)),
    "dropout beside BatchNorm": ([dense(nn.BatchNorm1d(8)) for _ in range(3)], (6, 8)),
    "RReLU": ([nn.Sequential(nn.Linear(8, 8), nn.RReLU()) for _ in range(3)], (6, 8)),
    "functional": ([nn.Linear(8, 8), nn.Sequential(Functional(), nn.Linear(8, 8)), nn.Tanh()], (6, 8)),
    "attention": ([encoder() for _ in range(3)], (6, 4, 8)),
    "attention in evaluation": ([encoder().eval() for _ in range(3)], (6, 4, 8)),
}


def estimates(blocks: list[nn.Module], shape: tuple[int, ...], method: dict[str, Any]) -> list[Estimate]:
    """Return the estimates of both modes from the same seed."""
    torch.manual_seed(0)
    inputs = torch.randn(shape, dtype=torch.float64)
    labels = torch.arange(shape[0]) % 3
    given = heads.linear([shape[1:]] * 3, 3)
    net = [one.double() for one in blocks], [one.double() for one in given]
    found = []
    for mode in ("projection", "forward_mode"):
        torch.manual_seed(1)
        found.append(estimate(*net, inputs, labels, Method("global", mode=mode, **method)))
    return found


@pytest.mark.parametrize(
    ("name", "method"),
    [
        *((name, {"guess": "local"}) for name in NETS),
        # not "functional", whose mask is drawn after the guess in forward mode, but before it by projection
        *((name, {"guess": "random", "space": "weight"}) for name in NETS if name != "functional"),
    ],
    ids=str,
)
def test_both_modes_agree(name: str, method: dict[str, Any]) -> None:
    one, other = estimates(*NETS[name], method)
    assert_same(other.gradients, one.gradients, atol=1e-9, rtol=1e-6)
    torch.testing.assert_close(other.losses, one.losses)


def test_what_torch_cannot_follow_is_refused_in_one_line() -> None:
    blocks = [nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.RReLU()) for _ in range(3)]
    with pytest.raises(SettingError, match=r"rrelu.*take mode = projection") as raised:
        estimates(blocks, (6, 8), {"guess": "local"})
    assert "\n" not in str(raised.value)
