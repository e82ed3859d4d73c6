"""The spaces of target and guess: a block's output, its weights, or a separate copy of its weights for every sample.

A space converts a gradient at the block's output into vectors, keyed by name, and weighted vectors into parameter
gradients.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

import torch
from torch import Tensor, nn
from torch.func import functional_call

from unlocked.errors import SettingError
from unlocked.forward_gradient import projection
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import (
    UNKNOWN,
    BlockPass,
    Tensors,
    copy_if_modified,
    forward_hooks,
    pick_logits,
    trainable,
    uses_batch_statistics,
)
from unlocked.forward_gradient.per_sample import Contributions, Use, is_known, unlike_itself
from unlocked.forward_gradient.projection import scale

Vector: TypeAlias = Any  # target or guess for one tensor of a space: a tensor, or `Contributions`


class Moving(NamedTuple):
    """A block's `outputs` as a function of tensors that are `at` a point and move `along` a direction."""

    outputs: Callable[[Any], Tensor]
    at: Any
    along: Any


class AveragedWeight:
    """The block's weights: vectors are gradients over the whole batch, in the shapes of the parameters.

    This is the cheap form of weight perturbation, and the base class of the other spaces.

    Attributes:
        per_sample: Whether there is one coefficient per sample, instead of one per tensor.
        needs_calls: Whether the space needs the inputs of the block's layers.

    This is weight perturbation, eq. 4 of the paper.
    """

    per_sample = False
    needs_calls = False

    def check(self, block: nn.Module) -> set[str]:
        """Raise `SettingError` for layers that the space does not support.

        Returns the types of the layers that have to be differentiated sample by sample, with torch.func.
        """
        return set()

    def read(self, step: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        """Convert the gradient `cotangent` at the block's output into vectors of the space, keyed by name."""
        return step.with_zeros(step.parameter_gradients(cotangent))

    def shapes(self, step: BlockPass) -> dict[str, Sequence[int]]:
        """Return the shapes of the tensors of the space, in the order in which random guesses are drawn."""
        return {name: p.shape for name, p in step.parameters.items()}

    def inner(self, guess: Vector, others: Sequence[Vector]) -> list[Tensor]:
        """Return <G, V> for each V of `others`: (N,) in a per-sample space, else ()."""
        return [projection.inner(guess, other, self.per_sample) for other in others]

    def weigh(self, coefficient: Tensor, guess: Vector) -> Tensor:
        """Return `c G`, already summed over samples if `gradients` only needs the sum."""
        return scale(coefficient, guess)

    def summed(self, vector: Vector, ones: Tensor) -> Tensor:
        """Return the sum of a vector over samples, in a per-sample space. `ones` is a tensor of ones, (N,)."""
        return vector.sum(0)

    def gradients(self, step: BlockPass, tensors: Tensors) -> Tensors:
        """Convert weighted guesses into the gradients of the block's parameters, without those that it did not use."""
        return step.of_used(tensors)

    def moving(self, step: BlockPass, guesses: Mapping[str, Vector]) -> Moving:
        """Return how the block's outputs depend on tensors of the space that move along their guesses.

        In a per-sample space, what moves is the multiple (N,) of its guess that is added for each sample. Only this
        space supports guesses for several tensors at once.
        """

        def outputs(moved: Tensors) -> Tensor:
            inputs = copy_if_modified(step.block, step.inputs.detach())
            return pick_logits(functional_call(step.block, moved, (inputs,)))

        at = {name: step.parameters[name].detach() for name in guesses}
        return Moving(outputs, at, {name: guess.to(at[name]) for name, guess in guesses.items()})

    def _move_by_amount(self, step: BlockPass, outputs: Callable[[Tensor], Tensor]) -> Moving:
        zeros = step.outputs.new_zeros(len(step.inputs) if self.per_sample else ())
        return Moving(outputs, zeros, torch.ones_like(zeros))


class Activity(AveragedWeight):
    """The block's output (N, ...), for activity perturbation.

    There is one coefficient per sample or, if `averaged`, one for the batch.

    This is activity perturbation, eq. 5 of the paper.
    """

    def __init__(self, averaged: bool) -> None:
        self.per_sample = not averaged

    def read(self, step: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        return {"output": cotangent}

    def shapes(self, step: BlockPass) -> dict[str, Sequence[int]]:
        return {"output": step.outputs.shape}

    def gradients(self, step: BlockPass, tensors: Tensors) -> Tensors:
        return step.parameter_gradients(tensors["output"])

    def moving(self, step: BlockPass, guesses: Mapping[str, Vector]) -> Moving:
        [guess] = guesses.values()
        return self._move_by_amount(step, lambda amount: step.outputs.detach() + scale(amount, guess))


class PerSampleWeight(AveragedWeight):
    """A copy of the block's weights for every sample, for weight perturbation with one coefficient per sample.

    Vectors consist of every sample's contribution to each parameter's gradient, (N, *parameter shape). Those of a
    gradient are not formed but represented by `Contributions`; a random guess is a tensor.
    """

    per_sample = True
    needs_calls = True

    def check(self, block: nn.Module) -> set[str]:
        layers = [layer for layer in block.modules() if trainable(layer, recurse=False)]
        for layer in layers:
            if why := unlike_itself(layer):
                right = f"{why}, {UNKNOWN}"
                raise SettingError("layer", type(layer).__name__, right)
        unknown = [layer for layer in layers if not is_known(layer)]
        for layer in filter(uses_batch_statistics, unknown):
            right = f"mixes the samples of a batch in a way of its own, {UNKNOWN}"
            raise SettingError("layer", type(layer).__name__, right)
        return {type(layer).__name__ for layer in unknown}

    def read(self, step: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        by_name = self._contributions(step, step.backpropagate(cotangent, [call.outputs for call in step.calls]))
        for name, contributions in by_name.items():
            if not contributions.uses and step.backpropagate(cotangent, [contributions.parameter])[0] is not None:
                right = f"is used outside its layer's own forward pass, {UNKNOWN}"
                raise SettingError("parameter", name, right)
        return by_name

    def _contributions(self, step: BlockPass, gradients: Sequence[Tensor | None]) -> dict[str, Contributions]:
        """Return the contributions keyed by parameter, for the gradients at the outputs of the layers' calls."""
        by_name = {name: Contributions(p, len(step.inputs)) for name, p in step.parameters.items()}
        of_parameter = {id(contributions.parameter): contributions for contributions in by_name.values()}
        for call, gradient in zip(step.calls, gradients, strict=True):
            at_outputs = step.outputs.new_zeros(()).expand(call.shape) if gradient is None else gradient
            for local_name, parameter in trainable(call.layer, recurse=False).items():
                of_parameter[id(parameter)].uses.append(Use(call, local_name, parameter, at_outputs))
        return by_name

    def shapes(self, step: BlockPass) -> dict[str, Sequence[int]]:
        return {name: (len(step.inputs), *p.shape) for name, p in step.parameters.items()}

    def inner(self, guess: Vector, others: Sequence[Vector]) -> list[Tensor]:
        if isinstance(guess, Contributions):
            return guess.inner(others)
        return [
            other.inner_with(guess) if isinstance(other, Contributions) else projection.inner(guess, other, True)
            for other in others
        ]

    def weigh(self, coefficient: Tensor, guess: Vector) -> Tensor:
        is_formed = isinstance(guess, Tensor)
        return projection.weighted_sum(coefficient, guess) if is_formed else guess.weighted(coefficient)

    def summed(self, vector: Vector, ones: Tensor) -> Tensor:
        return self.weigh(ones, vector)

    def moving(self, step: BlockPass, guesses: Mapping[str, Vector]) -> Moving:
        [(name, guess)] = guesses.items()
        moved = guess
        if isinstance(guess, Tensor):
            moved = self._contributions(step, [None] * len(step.calls))[name]
        changes: dict[nn.Module, list[Tensor]] = {}  # of a layer's outputs, one per call
        for use, change in zip(moved.uses, moved.responses(None if moved is guess else guess), strict=True):
            changes.setdefault(use.layer, []).append(change)

        def outputs(amount: Tensor) -> Tensor:
            waiting = {layer: iter(several) for layer, several in changes.items()}
            # The changes were computed for unmoved inputs. The derivative at amount 0 is exact all the same.
            with forward_hooks([*changes], lambda layer, _, outputs: outputs + scale(amount, next(waiting[layer]))):
                return pick_logits(step.block(copy_if_modified(step.block, step.inputs.detach())))

        return self._move_by_amount(step, outputs)


Space = AveragedWeight


def select_space(method: Method) -> Space:
    """Return the space of a method."""
    if method.space == "activity":
        return Activity(method.is_averaged)
    return AveragedWeight() if method.is_averaged else PerSampleWeight()
