"""Tests the recurrent layers of forward mode against torch's own."""

import pytest
import torch
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence

from unlocked.forward_gradient.jvp_rules import JvpRules

DEEP = {"num_layers": 3, "bidirectional": True, "dropout": 0.4}


def assert_same_under_rules(layer, inputs):
    torch.manual_seed(1)
    expected = layer(inputs)
    torch.manual_seed(1)
    with JvpRules():
        torch.testing.assert_close(layer(inputs), expected)


@pytest.mark.parametrize("layout", ["padded", "packed", "unbatched"])
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        (nn.LSTM, {"batch_first": True}),
        (nn.LSTM, {**DEEP, "proj_size": 2}),
        (nn.LSTM, {"bias": False, "proj_size": 2}),
        (nn.GRU, {"bias": False}),
        (nn.GRU, {**DEEP, "batch_first": True}),
    ],
)
def test_layers_give_torchs_outputs_states_and_masks(kind, options, layout):
    torch.manual_seed(0)
    inputs = torch.randn(5, 4, 3).double()
    if layout == "packed":
        inputs = pack_padded_sequence(inputs, [2, 5, 1, 4], enforce_sorted=False)
    assert_same_under_rules(kind(3, 6, **options).double(), inputs[0] if layout == "unbatched" else inputs)


@pytest.mark.parametrize("bias", [True, False])
@pytest.mark.parametrize("kind", [nn.LSTMCell, nn.GRUCell])
def test_cells_give_torchs_states(kind, bias):
    torch.manual_seed(0)
    assert_same_under_rules(kind(3, 6, bias), torch.randn(4, 3))
