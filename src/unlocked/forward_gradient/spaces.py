"""The spaces of target and guess: a block's output, its weights, or a separate copy of its weights for every sample.

A space converts a gradient at the block's output into vectors, keyed by name, and weighted vectors into parameter
gradients.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.func import functional_call

from unlocked.errors import SettingError
from unlocked.forward_gradient import projection
from unlocked.forward_gradient.guesses import Draw, draw_like
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import (
    NO_SAMPLE_GRADIENTS,
    BlockPass,
    Tensors,
    copy_if_modified,
    find_leaves,
    forward_hooks,
    get_trainable,
    pick_logits,
    uses_batch_statistics,
)
from unlocked.forward_gradient.per_sample import (
    Contributions,
    Use,
    check_repeatable,
    explain_unsupported,
    has_closed_form,
)
from unlocked.forward_gradient.projection import scale

type Vector = Any  # target or guess for one tensor of a space: a tensor, or `Contributions`


class Perturbation(NamedTuple):
    """The arguments of a Jacobian-vector product: the block's `outputs` as a function, its point and its tangent."""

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

    def to_vectors(self, block_pass: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        """Convert the gradient `cotangent` at the block's output into vectors of the space, keyed by name."""
        gradients = block_pass.parameter_gradients(cotangent)
        parameters = block_pass.parameters.items()
        return {name: gradients[name] if name in gradients else torch.zeros_like(p) for name, p in parameters}

    def draw_noise(self, block_pass: BlockPass, draw: Draw) -> Iterator[tuple[str, Tensor]]:
        """Yield name and noise for each tensor of the space. It is only drawn when its turn comes."""
        samples = block_pass.inputs.shape[: self.per_sample]
        for name, parameter in block_pass.parameters.items():
            yield name, draw_like(draw, parameter, samples + parameter.shape, block_pass.outputs.dtype)

    def inner(self, guess: Vector, others: Sequence[Vector]) -> list[Tensor]:
        """Return <G, V> for each V of `others`: (N,) in a per-sample space, else ()."""
        return [projection.inner(guess, other, self.per_sample) for other in others]

    def fill_coefficient(self, block_pass: BlockPass, value: float) -> Tensor:
        """Return a number in the shape of a coefficient."""
        outputs = block_pass.outputs
        return outputs.new_full(outputs.shape[: self.per_sample], value, dtype=outputs.dtype.to_real())

    def weigh(self, coefficient: Tensor, guess: Vector) -> Tensor:
        """Return the guess scaled by its coefficient. A subclass may also sum the result over the samples."""
        return scale(coefficient, guess)

    def sum_samples(self, vector: Vector, ones: Tensor) -> Tensor:
        """Return the sum of a vector over samples, in a per-sample space. `ones` is a tensor of ones, (N,)."""
        return vector.sum(0)

    def gradients(self, block_pass: BlockPass, tensors: Tensors) -> Tensors:
        """Convert weighted guesses into the gradients of the block's parameters, without those that it did not use."""
        used = {*map(id, find_leaves(block_pass.outputs))}
        return {name: gradient for name, gradient in tensors.items() if id(block_pass.parameters[name]) in used}

    def perturb(self, block_pass: BlockPass, guesses: Mapping[str, Vector]) -> Perturbation:
        """Return how the block's outputs depend on tensors of the space that move along their guesses.

        In a per-sample space, what moves is the multiple (N,) of its guess that is added for each sample. Only this
        space supports guesses for several tensors at once.
        """

        def outputs(moved: Tensors) -> Tensor:
            inputs = copy_if_modified(block_pass.block, block_pass.inputs.detach())
            return pick_logits(functional_call(block_pass.block, moved, (inputs,)))

        at = {name: block_pass.parameters[name].detach() for name in guesses}
        return Perturbation(outputs, at, {name: guess.to(at[name]) for name, guess in guesses.items()})

    def _perturb_by_amount(self, block_pass: BlockPass, outputs: Callable[[Tensor], Tensor]) -> Perturbation:
        zeros = self.fill_coefficient(block_pass, 0)
        return Perturbation(outputs, zeros, torch.ones_like(zeros))


class Activity(AveragedWeight):
    """The block's output (N, ...), for activity perturbation.

    There is one coefficient per sample or, if `averaged`, one for the batch.

    This is activity perturbation, eq. 5 of the paper.
    """

    def __init__(self, averaged: bool) -> None:
        self.per_sample = not averaged

    def to_vectors(self, block_pass: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        return {"output": cotangent}

    def draw_noise(self, block_pass: BlockPass, draw: Draw) -> Iterator[tuple[str, Tensor]]:
        outputs = block_pass.outputs
        yield "output", draw_like(draw, outputs, outputs.shape, outputs.dtype)

    def gradients(self, block_pass: BlockPass, tensors: Tensors) -> Tensors:
        return block_pass.parameter_gradients(tensors["output"])

    def perturb(self, block_pass: BlockPass, guesses: Mapping[str, Vector]) -> Perturbation:
        [guess] = guesses.values()
        return self._perturb_by_amount(block_pass, lambda amount: block_pass.outputs.detach() + scale(amount, guess))


class PerSampleWeight(AveragedWeight):
    """A copy of the block's weights for every sample, for weight perturbation with one coefficient per sample.

    Vectors consist of every sample's contribution to each parameter's gradient, (N, *parameter shape). Those of a
    gradient are not formed but represented by `Contributions`; a random guess is a tensor.
    """

    per_sample = True
    needs_calls = True

    def check(self, block: nn.Module) -> set[str]:
        layers = [layer for layer in block.modules() if get_trainable(layer, recurse=False)]
        for layer in layers:
            if reason := explain_unsupported(layer):
                raise SettingError("layer", type(layer).__name__, f"{reason}, {NO_SAMPLE_GRADIENTS}")
        unknown = [layer for layer in layers if not has_closed_form(layer)]
        for layer in filter(uses_batch_statistics, unknown):
            right = f"mixes the samples of a batch in a way of its own, {NO_SAMPLE_GRADIENTS}"
            raise SettingError("layer", type(layer).__name__, right)
        return {type(layer).__name__ for layer in unknown}

    def to_vectors(self, block_pass: BlockPass, cotangent: Tensor) -> dict[str, Vector]:
        for call in block_pass.calls:
            check_repeatable(call)
        by_name = self._collect_contributions(
            block_pass, block_pass.backpropagate(cotangent, [call.outputs for call in block_pass.calls])
        )
        for name, contributions in by_name.items():
            if not contributions.uses and block_pass.backpropagate(cotangent, [contributions.parameter])[0] is not None:
                right = f"is used outside its layer's own forward pass, {NO_SAMPLE_GRADIENTS}"
                raise SettingError("parameter", name, right)
        return by_name

    def _collect_contributions(
        self, block_pass: BlockPass, gradients: Sequence[Tensor | None]
    ) -> dict[str, Contributions]:
        """Return the contributions keyed by parameter, for the gradients at the outputs of the layers' calls."""
        by_name = {name: Contributions(p, len(block_pass.inputs)) for name, p in block_pass.parameters.items()}
        by_parameter_id = {id(contributions.parameter): contributions for contributions in by_name.values()}
        for call, gradient in zip(block_pass.calls, gradients, strict=True):
            at_outputs = block_pass.outputs.new_zeros(()).expand(call.shape) if gradient is None else gradient
            for local_name, parameter in get_trainable(call.layer, recurse=False).items():
                by_parameter_id[id(parameter)].uses.append(Use(call, local_name, parameter, at_outputs))
        return by_name

    def inner(self, guess: Vector, others: Sequence[Vector]) -> list[Tensor]:
        if isinstance(guess, Contributions):
            return guess.inner(others)
        return [
            other.inner_with(guess) if isinstance(other, Contributions) else projection.inner(guess, other, True)
            for other in others
        ]

    def weigh(self, coefficient: Tensor, guess: Vector) -> Tensor:
        is_tensor = isinstance(guess, Tensor)
        return projection.weighted_sum(coefficient, guess) if is_tensor else guess.sum_weighted(coefficient)

    def sum_samples(self, vector: Vector, ones: Tensor) -> Tensor:
        return self.weigh(ones, vector)

    def perturb(self, block_pass: BlockPass, guesses: Mapping[str, Vector]) -> Perturbation:
        for call in block_pass.calls:
            check_repeatable(call)
        [(name, guess)] = guesses.items()
        moved = guess
        if isinstance(guess, Tensor):
            moved = self._collect_contributions(block_pass, [None] * len(block_pass.calls))[name]
        changes: dict[nn.Module, list[Tensor]] = {}  # of a layer's outputs, one per call
        for use, change in zip(moved.uses, moved.compute_responses(None if moved is guess else guess), strict=True):
            changes.setdefault(use.layer, []).append(change)

        def outputs(amount: Tensor) -> Tensor:
            remaining = {layer: iter(layer_changes) for layer, layer_changes in changes.items()}
            # The changes were computed for unmoved inputs. The derivative at amount 0 is exact all the same.
            with forward_hooks([*changes], lambda layer, _, outputs: outputs + scale(amount, next(remaining[layer]))):
                return pick_logits(block_pass.block(copy_if_modified(block_pass.block, block_pass.inputs.detach())))

        return self._perturb_by_amount(block_pass, outputs)


Space = AveragedWeight


def select_space(method: Method) -> Space:
    """Return the space of a method."""
    if method.space == "activity":
        return Activity(method.is_averaged)
    return AveragedWeight() if method.is_averaged else PerSampleWeight()
