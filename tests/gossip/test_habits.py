"""Tests two habits of training loops: gradient scalers that skip steps, and an evaluation with other weights."""

import pytest
import torch

from gossip.test_steps import ACID, CHANGES, backward, flat, network, step_after_change
from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.parameters import ModelVectors


@pytest.mark.usefixtures("alone")
@pytest.mark.parametrize("infinite", [0, 2])
def test_a_step_that_a_scaler_skips_is_not_made(infinite: int) -> None:
    """A `gossip.step()` after `scaler.step(optimizer)` does nothing, also if gradients were infinite."""
    model = network()
    like = network()
    optimizer, plain = (torch.optim.Adam(m.parameters(), lr=0.01) for m in (model, like))
    scaler = torch.amp.GradScaler("cpu", init_scale=1.0)
    with AsyncGossip(model, optimizer) as gossip:
        for number in range(5):
            backward(model, number)
            if number == infinite:
                model[0].bias.grad[0] = torch.inf
            scaler.scale(torch.ones(()))  # as it scales a loss, by 1
            scaler.step(optimizer)
            scaler.update(1.0)
            gossip.step()
            if number != infinite:
                backward(like, number)
                plain.step()
        assert gossip.statistics()["steps"] == 4
    assert torch.equal(flat(model), flat(like))


@pytest.mark.parametrize(("change", "version"), [("averaged weights and back", 0), ("a checkpoint", 1)])
def test_weights_that_come_back_are_the_old_ones(change: str, version: int) -> None:
    """Between two averagings, a model may be evaluated with other weights, however far training has moved it."""
    model = network()
    worker = ModelVectors([*model.parameters()], ACID)
    for _ in range(2):
        model[0].weight.data.mul_(3)  # as many steps of an optimiser would
        worker.defer_step()
    CHANGES[change](model)
    step_after_change(worker)
    assert worker.weights_version == version
