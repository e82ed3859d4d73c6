"""Tests that masks and other side inputs reach the blocks and auxiliary nets that name them."""

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from forward_gradient.staged import Masked
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, heads, split

LABELS = torch.arange(4) % 3
PADDING = torch.arange(6) >= torch.tensor([[2], [6], [4], [3]])


def encoder(method, make_heads=heads.linear):
    torch.manual_seed(0)
    layers = [nn.TransformerEncoderLayer(4, 2, 8, 0, batch_first=True) for _ in range(3)]
    model = nn.Sequential(nn.Embedding(9, 4), *layers, heads.MeanOverTokens(), nn.Linear(4, 3)).double()
    blocks, classifier = split(model, [2, 3, 4])
    shapes = heads.shapes(blocks, PADDING.long(), src_key_padding_mask=PADDING)
    return ForwardGradient(blocks, [*make_heads(shapes, 3), classifier], method, probes=heads.linear(shapes, 3))


@pytest.mark.parametrize(
    ("method", "make_heads"),
    [
        (Method("global", "local", "weight"), heads.linear),
        (Method("local", "ntk"), heads.linear),
        (Method("local", "local"), heads.predsim),
        (Method("global", "local", mode="forward_mode"), heads.linear),
    ],
)
def test_padded_tokens_change_no_estimate(method, make_heads):
    numbers = torch.randint(9, (4, 6), generator=torch.Generator().manual_seed(0))
    estimates = []
    for filler, side in ((0, {"src_key_padding_mask": PADDING}), (5, {"src_key_padding_mask": PADDING}), (5, {})):
        net = encoder(method, make_heads)
        net(numbers.masked_fill(PADDING, filler), LABELS, **side).backward()
        estimates.append(torch.cat([p.grad.flatten() for p in net.parameters() if p.grad is not None]))
    torch.testing.assert_close(estimates[0], estimates[1])
    assert not estimates[1].allclose(estimates[2], atol=1e-3)


def test_logits_are_those_of_the_unpadded_sample():
    net = encoder(Method("global", "local"))
    numbers = torch.randint(9, (4, 6))
    torch.testing.assert_close(net(numbers, src_key_padding_mask=PADDING)[:1], net(numbers[:1, :2]))


class Optional(Masked):
    def forward(self, numbers, attention_mask=None):
        return super().forward(numbers, torch.ones_like(numbers) if attention_mask is None else attention_mask)


@pytest.mark.parametrize("kind", [Masked, Optional])
def test_a_models_own_arguments_reach_all_its_blocks(kind):
    model = kind().double()
    blocks, classifier = split(model, ["layers.1", "last"])
    net = ForwardGradient(blocks, [*heads.linear([(6, 4)], 3), classifier], Method("global", "global"))
    for side in ({"attention_mask": ~PADDING}, {}, {"attention_mask": ~PADDING.flip(0)}):
        if side or kind is Optional:
            numbers = torch.randint(9, (4, 6))
            net.backward(numbers, LABELS, **side)
            wanted = torch.autograd.grad(cross_entropy(model(numbers, **side), LABELS), [*model.parameters()])
            torch.testing.assert_close([p.grad for p in model.parameters()], [*wanted])


@pytest.mark.parametrize(
    ("side", "named"),
    [
        ({"padding": PADDING}, "padding"),
        ({"attention_mask": PADDING[:, :3]}, "mask"),
        ({"src_mask": torch.zeros(6, 6, requires_grad=True)}, "src_mask"),
    ],
)
def test_side_inputs_that_cannot_work_are_refused(side, named):
    with pytest.raises(SettingError, match=named):
        encoder(Method("global", "local")).backward(PADDING.long(), LABELS, **side)


def test_a_mask_that_only_the_auxiliary_nets_take_is_refused_if_blocks_attend():
    layers = [nn.TransformerEncoderLayer(8, 2, 8, batch_first=True) for _ in range(2)]
    auxiliaries = heads.linear([(5, 8)] * 2, classes=3)
    batch = torch.randn(4, 5, 8), torch.arange(4) % 3
    mask = torch.arange(5).expand(4, 5) < 3
    with pytest.raises(SettingError, match="src_key_padding_mask"):
        ForwardGradient(layers, auxiliaries, Method("global", "local")).backward(*batch, attention_mask=mask)
    without_attention = ForwardGradient([nn.Linear(8, 8), nn.Linear(8, 8)], auxiliaries, Method("global", "local"))
    assert without_attention.backward(*batch, attention_mask=mask).isfinite().all()
