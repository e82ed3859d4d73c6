"""MeZO (Malladi et al. 2023): finite differences of a whole net along noise in its weights, in two forward passes.

`estimator.estimate` gives the same gradients, but takes a third pass. Here the two moved ones also give the loss.
"""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.func import functional_call

from unlocked.forward_gradient import guesses, passes
from unlocked.forward_gradient.estimator import Estimate
from unlocked.forward_gradient.finite_differences import compute_difference
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import HeadPass, Loss, Tensors
from unlocked.forward_gradient.projection import scale
from unlocked.forward_gradient.repeated_passes import RepeatedPasses


def suffices(blocks: Sequence[nn.Module], auxiliaries: Sequence[nn.Module], method: Method, loss: Loss) -> bool:
    """Return whether this is MeZO, and nothing needs a pass with the weights as they are."""
    is_whole = len(blocks) == 1 and isinstance(auxiliaries[0], passes.Absent) and not method.of_target.trains_heads
    is_mezo = (method.guess, method.mode) == ("random", "finite_differences") and method.per_block
    if not (is_whole and is_mezo) or method.is_normalised or torch.is_inference_mode_enabled():
        return False
    learns_loss = isinstance(loss, nn.Module) and passes.get_trainable(loss)
    return bool(passes.get_trainable(blocks[0])) and not (learns_loss or passes.uses_batch_statistics(blocks[0]))


def estimate(net: nn.Module, inputs: Tensor, labels: Any, method: Method, loss: Loss, noise: guesses.Draw) -> Estimate:
    """Return the estimate for a whole net. Its loss is the mean of the moved passes' losses."""
    parameters = passes.get_trainable(net)
    repeated = RepeatedPasses([net], [nn.Identity()], inputs, labels, loss, method)
    heads: list[HeadPass] = []
    used: set[int] = set()

    def compute_loss(moved: Tensors) -> Tensor:
        with repeated.running("blocks", 0), passes.without_activations():
            logits = passes.pick_logits(functional_call(net, moved, (passes.copy_if_modified(net, inputs),)))
        used.update(map(id, passes.find_leaves(logits)))
        with repeated.running("auxiliaries", 0):
            heads.append(passes.run_head(passes.Absent(), logits, labels, loss, gradient=False, train=False))
        return passes.zero_if_empty(heads[-1].loss, logits.detach())

    total: Tensors = {}
    derivatives = []
    with torch.enable_grad(), repeated.repeating(starts_moved=True):
        for _ in range(method.tangents):
            guess = {name: guesses.draw_like(noise, p, p.shape, p.dtype) for name, p in parameters.items()}
            derivatives.append(compute_difference(compute_loss, parameters, method.step, guess) / method.step)
            for name in parameters:
                part = scale(derivatives[-1] / method.tangents, guess.pop(name))
                total[name] = total[name] + part if name in total else part
    gradients = {f"blocks.0.{name}": total[name] for name, p in parameters.items() if id(p) in used}
    coefficients = dict.fromkeys((f"blocks.0.{name}" for name in parameters), torch.stack(derivatives).squeeze(0))
    mean_loss = torch.stack([head.loss for head in heads]).mean()
    return Estimate(gradients, mean_loss[None], heads[0].correct[None], coefficients, {}, ())
