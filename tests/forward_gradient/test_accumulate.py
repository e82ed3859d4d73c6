"""Tests that estimated gradients arrive like those of `loss.backward()`: added up, through hooks, averaged by DDP."""

import copy
from pathlib import Path

import pytest
import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from forward_gradient.conftest import assert_same, dense_net, normal
from gossip.gossiping import run
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method

LOCAL = Method("global", "local")


def a_net(method: Method = LOCAL) -> tuple[ForwardGradient, Tensor, Tensor]:
    net = dense_net(nn.Linear(4, 4), nn.Sequential(nn.Tanh(), nn.Linear(4, 4)), nn.Tanh())
    return ForwardGradient(net.blocks, net.auxiliaries, method), net.inputs, net.labels


def gradients(net: nn.Module) -> dict[str, Tensor]:
    return {name: p.grad.clone() for name, p in net.named_parameters() if p.grad is not None}


@pytest.mark.parametrize("method", [LOCAL, Method("global", "frozen")])
def test_gradients_add_up(method: Method) -> None:
    """Gradients are added by `backward(..., accumulate=True)`, and by `backward` of the loss, also if it is scaled.

    By default, `ForwardGradient.backward` replaces earlier gradients.
    """
    net, inputs, labels = a_net(method)
    net.backward(inputs, labels)
    once = gradients(net)
    net.backward(inputs, labels, accumulate=True)
    assert_same(gradients(net), {name: 2 * gradient for name, gradient in once.items()})
    net.zero_grad()
    for part in (slice(3), slice(3, 5)):
        (net(inputs[part], labels[part]) * len(labels[part]) / 5).backward()
    assert_same(gradients(net), once)
    net.backward(inputs, labels)
    assert_same(gradients(net), once)


def test_without_gradients_it_is_the_loss_alone() -> None:
    net, inputs, labels = a_net()
    net.last = None
    with torch.no_grad():
        loss = net(inputs, labels)
    torch.testing.assert_close(loss, nn.functional.cross_entropy(net(inputs), labels))
    assert net.last is None


@pytest.mark.parametrize("guess", ["fixed_ntk", "frozen"])
def test_another_loss_keeps_its_gradient(guess: str) -> None:
    """A loss that is added to the net's also trains parameters which have no estimate."""
    net, inputs, labels = a_net(Method("global", guess))
    own = net.auxiliaries[0](net.blocks[0](inputs)).square().mean()
    expected = torch.autograd.grad(own, net.auxiliaries[0].weight, retain_graph=True)[0]
    (net(inputs, labels) + own).backward()
    assert torch.equal(net.auxiliaries[0].weight.grad, expected)


@pytest.mark.parametrize("training", [True, False])
def test_training_through_the_logits_is_refused(training: bool) -> None:
    """Gradients that are asked for by name, as for adversarial examples, train nothing and are allowed."""
    net, inputs, labels = a_net()
    with pytest.raises(SettingError, match="backpropagation"):
        nn.functional.cross_entropy(net.train(training)(inputs), labels).backward()
    assert not gradients(net)
    plain = nn.Sequential(*net.blocks, net.auxiliaries[-1])
    inputs.requires_grad_()
    torch.testing.assert_close(*(torch.autograd.grad(one(inputs).sum(), inputs) for one in (net, plain)))
    with pytest.raises(SettingError, match=r"inputs\.requires_grad"):
        net.backward(inputs, labels)
    net, inputs, labels = a_net(Method("global", "global"))
    net(inputs).sum().backward()
    assert gradients(net)


@pytest.mark.parametrize("fused", [False, True])
def test_an_optimiser_that_leaves_out_the_auxiliary_nets_is_refused(fused: bool) -> None:
    def train(net: ForwardGradient, parameters: list[Tensor]) -> None:
        optimiser = torch.optim.AdamW(parameters, fused=fused)
        for step in range(12):
            net.backward(normal(5, 4), torch.arange(5) % 3, accumulate=step % 2 == 1)
            if step % 2:
                optimiser.step()

    whole, frozen, partial = (a_net()[0] for _ in range(3))
    train(whole, [*whole.parameters()])
    frozen.auxiliaries[:-1].requires_grad_(False)
    train(frozen, [*frozen.blocks.parameters()])
    with pytest.raises(SettingError, match="optimiser"):
        train(partial, [*partial.blocks.parameters()])


def double(parameter: Tensor) -> None:
    parameter.grad *= 2


@pytest.mark.parametrize("space", ["activity", "weight"])
def test_hooks_see_the_gradient_that_arrives_and_no_other(space: str) -> None:
    net, inputs, labels = a_net(Method("global", "local", space))
    net.backward(inputs, labels)
    once = gradients(net)
    seen = []
    for parameter in net.parameters():
        parameter.register_hook(lambda gradient: seen.append(gradient) or gradient / 4)
        parameter.register_post_accumulate_grad_hook(double)
    net.backward(inputs, labels)
    assert len(seen) == len(once)
    assert_same(gradients(net), {name: gradient / 2 for name, gradient in once.items()})


def test_every_gradient_has_memory_of_its_own() -> None:
    """Autograd returns one tensor for two parameters that are added, but clipping changes gradients in place."""

    class Sum(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.one, self.two = (nn.Parameter(torch.zeros(4)) for _ in "12")

        def forward(self, inputs: Tensor) -> Tensor:
            return inputs + self.one + self.two

    net = dense_net(Sum(), nn.Linear(4, 4))
    whole = ForwardGradient(net.blocks, net.auxiliaries, Method("global", "global"))
    whole.backward(net.inputs, net.labels)
    kept = whole.last.gradients["blocks.0.one"].clone()
    nn.utils.clip_grad_norm_(whole.parameters(), 0.01)
    norm = torch.stack([p.grad.norm() for p in whole.parameters() if p.grad is not None]).norm()
    assert float(norm) == pytest.approx(0.01, rel=1e-3)
    assert torch.equal(kept, whole.last.gradients["blocks.0.one"])


@pytest.mark.parametrize("method", [LOCAL, Method("global", "global"), Method("global", "local", "weight")])
def test_under_autocast_blocks_run_in_bfloat16(method: Method) -> None:
    net, inputs, labels = a_net(method)
    net.float().backward(inputs.float(), labels)
    exact = gradients(net)
    seen = []
    net.blocks[0].register_forward_hook(lambda _, __, outputs: seen.append(outputs.dtype))
    with torch.autocast("cpu", torch.bfloat16):
        net.backward(inputs.float(), labels)
    assert seen == [torch.bfloat16]
    assert_same(gradients(net), exact, atol=0.02, rtol=0.1)


def in_ddp(rank: int) -> tuple[list[float], list[bool], str]:
    """Train a few steps in DistributedDataParallel (DDP).

    Returns the weights, which parameters have no gradient, and the error message of a call that bypasses DDP.
    """
    torch.manual_seed(0)
    net, _, labels = a_net(Method("global", "random"))
    net.backward(normal(5, 4), labels)  # allowed before it is wrapped
    torch.manual_seed(0)
    ddp = DistributedDataParallel(net)
    optimiser = torch.optim.AdamW(net.parameters(), lr=0.1, weight_decay=0.5)
    for step in range(3):
        optimiser.zero_grad()
        ddp(normal(5, 4, seed=10 * rank + step), labels).backward()
        optimiser.step()
    missing = [parameter.grad is None for parameter in net.parameters()]
    with pytest.raises(SettingError) as raised:
        ddp.module.backward(normal(5, 4), labels)
    copy.deepcopy(ddp.module).backward(normal(5, 4), labels)  # is not wrapped
    return [value for p in net.parameters() for value in p.flatten().tolist()], missing, str(raised.value)


def test_ddp_averages_them(tmp_path: Path) -> None:
    """DDP averages estimated gradients.

    Parameters without a gradient are not decayed, and bypassing DDP raises an error.
    """
    one, other = run(tmp_path / "ranks", 2, in_ddp)
    assert one == other
    weights, missing, said = one
    net = a_net(Method("global", "random"))[0]
    before = copy.deepcopy(net)
    assert missing == [name.startswith(("auxiliaries.0", "auxiliaries.1")) for name, _ in net.named_parameters()]
    nn.utils.vector_to_parameters(torch.tensor(weights, dtype=torch.float64), net.parameters())
    for absent, new, old in zip(missing, net.parameters(), before.parameters(), strict=True):
        assert torch.equal(new, old) == absent
    assert "ddp(inputs, labels).backward()" in said
    assert "\n" not in said
