"""Cuts a model of Hugging Face between its layers, which are the members of an `nn.ModuleList`.

Nothing is traced. Every part calls the model itself on the batch, so masks and positions are the model's own. The
layers before the part are skipped, the last of them returning the part's input, and the call ends after the part's last
layer. The price is that every part embeds the batch again.
"""

import itertools
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakSet

import torch
from torch import Tensor, nn
from torch.nn.functional import linear

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import get_slots, intercepting, share_parameter_slots, tree_map_only
from unlocked.errors import SettingError, choose
from unlocked.forward_gradient.parts import ModelPart, SharedForward
from unlocked.forward_gradient.passes import find_leaves, frozen_statistics, get_trainable, pick_logits, uncompiled

CHECKED: WeakSet[nn.Module] = WeakSet()  # parts that need only one tensor with a gradient from earlier ones


def cut(model: nn.Module, at: Sequence[int | str] | None) -> list[nn.Module]:
    """Cut a model before these layers, or after each if `at` is None. The last cut may name a module after them."""
    stack = Stack(model, _find_layers(model, at or ()))
    count = len(stack.layers)
    positions = {f"{stack.name}.{index}": index for index in range(count)} | dict.fromkeys(stack.neighbours, count)
    at = range(1, count + 1) if at is None else at
    cuts = [place if isinstance(place, int) else positions[choose("at", place, positions)] for place in at]
    if not cuts or any(a >= b for a, b in itertools.pairwise([0, *cuts, count + 1])):
        right = f"must be in order, from layer 1 of {stack.name} to their end, {count}: block 0 also has the embedding"
        raise SettingError("at", list(at), right)
    ranges = [range(*bounds) for bounds in itertools.pairwise([0, *cuts, count])]
    holders = {name: [0 if is_before and name != at[-1] else len(cuts)] for name, is_before in stack.neighbours.items()}
    holders |= _find_readers(stack, ranges)
    return [
        Layers(stack, index, layer_range, [name for name in holders if index in holders[name]], index == len(cuts))
        for index, layer_range in enumerate(ranges)
    ]


def _find_readers(stack: Stack, ranges: Sequence[range]) -> dict[str, list[int]]:
    """Return which parts use each trainable module outside the layers, if the model runs on a few tokens alone."""
    trained = {name: {*get_trainable(stack.model.get_submodule(name)).values()} for name in stack.neighbours}
    untied = {
        name: trained[name].difference(*(trained[other] for other in trained if other != name)) for name in trained
    }
    if not (parameters := set().union(*untied.values())):
        return {}
    features = torch.arange(3, 7, device=parameters.pop().device).unsqueeze(0)
    leaves = []
    try:
        with torch.enable_grad(), GlobalGenerators([features.device]).forked(), frozen_statistics(stack.model):
            for index, layer_range in enumerate(ranges):
                features = Layers(stack, index, layer_range, (), index == len(ranges) - 1)(features.detach())
                leaves.append({*find_leaves(features)})
    except Exception:  # it takes images, or needs further inputs; what cannot be cut is refused at the first batch
        return {}
    finally:
        stack.handed.clear()
    readers = {name: [index for index, used in enumerate(leaves) if used & untied[name]] for name in untied}
    return {name: indices for name, indices in readers.items() if indices}


def _find_layers(model: nn.Module, at: Sequence[int | str]) -> str:
    """Return the name of the list that holds the first cut or, if that has no name, of the model's only list."""
    names = [name for name, module in model.named_modules() if isinstance(module, nn.ModuleList)]
    if at and (holder := str(at[0]).rpartition(".")[0]) in names:
        return holder
    outermost = [name for name in names if not any(name.startswith(f"{other}.") for other in names)]
    if len(outermost) != 1:
        raise SettingError("at", list(at), f"must name layers of one of the model's lists: {', '.join(outermost)}")
    return outermost[0]


class Stack(SharedForward):
    """A model and its `nn.ModuleList` of layers, whose dotted name is `name`.

    Attributes:
        neighbours: The names of the model's other modules, with whether they were registered before the layers.
    """

    def __init__(self, model: nn.Module, name: str) -> None:
        steps = name.split(".")
        self.holders = [".".join(steps[:length]) for length in range(len(steps))]
        super().__init__(model, [model.get_submodule(holder) for holder in self.holders])
        self.name = name
        self.layers = model.get_submodule(name)
        self.neighbours: dict[str, bool] = {}
        for holder, module, step in zip(self.holders, self.opened, steps, strict=True):
            children = [name for name, child in get_slots(module, "modules").items() if child is not None]
            for child in children:
                if child != step:
                    self.neighbours[f"{holder}.{child}".lstrip(".")] = children.index(child) < children.index(step)


class _CutReached(Exception):
    """Ends the model's `forward` at a cut."""


class Layers(ModelPart):
    """A part that runs a range of layers. It also holds the model's other modules that it uses."""

    shared: Stack

    def __init__(
        self, stack: Stack, index: int, layer_range: range, other_modules: Sequence[str], is_last: bool
    ) -> None:
        super().__init__(stack, index)
        self.layer_range = layer_range
        self.is_last = is_last
        for name in (*other_modules, *(f"{stack.name}.{layer}" for layer in layer_range)):
            self._adopt(stack, f"model.{name}")
        if index == 0:
            # Forward mode replaces parameters in the part, and the model has to see that.
            for holder, module in zip(stack.holders, stack.opened, strict=True):
                share_parameter_slots(self.get_submodule(f"model.{holder}".rstrip(".")), module)
            self.main_input_name = getattr(stack.model, "main_input_name", "inputs")

    def compile(self, *arguments: Any, **named: Any) -> None:
        """Compile the layers in place. The code around them cannot be compiled, as it skips and ends calls."""
        for layer in self.layer_range:
            self.shared.layers[layer].compile(*arguments, **named)

    def forward(self, inputs: Tensor, **side: Any) -> Any:
        return uncompiled(self._run)(inputs, side)

    def _run(self, inputs: Tensor, side: dict[str, Any]) -> Any:
        batch, extra_outputs = inputs, None
        if self.index:
            if self.index not in self.shared.handed:
                raise self._out_of_turn()
            batch, side, extra_outputs = self.shared.handed[self.index]
        outputs = self._call_model(batch, side, inputs, extra_outputs)
        if self.is_last:
            outputs = pick_logits(outputs)
        else:
            outputs, extra_outputs = (
                (outputs, None) if isinstance(outputs, Tensor) else (outputs[0], tuple(outputs[1:]))
            )
            extra_outputs = tree_map_only(
                Tensor, lambda tensor: _make_nan_like(tensor) if tensor.requires_grad else tensor, extra_outputs
            )
            self.shared.handed[self.index + 1] = batch, side, extra_outputs
        if self.index and self not in CHECKED and torch.is_grad_enabled() and isinstance(outputs, Tensor):
            if outputs.isnan().any() and inputs.isfinite().all():
                raise self._refuse("later layers get more than one tensor with a gradient from earlier ones")
            CHECKED.add(self)
        return outputs

    def _call_model(
        self, batch: Tensor, side: dict[str, Any], inputs: Tensor, extra_outputs: tuple[Any, ...] | None
    ) -> Any:
        """Return what this part's last layer returns or, for the classifier, the model.

        `extra_outputs` is what a layer returns after its features, or None if it returns them alone.
        """
        generators = GlobalGenerators([inputs.device])
        random_state = generators.get_state()
        call_counter = itertools.count()
        reached = []

        def call_layer(index: int, call: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
            if index != next(call_counter):
                raise self._refuse("it must call each layer once and in order, without layerdrop")
            if index < self.layer_range.start:
                generators.set_state(random_state)  # the dropout of the embedding has had its turn
                features = inputs if index == self.layer_range.start - 1 else _make_nan_like(inputs)
                return features if extra_outputs is None else (features, *extra_outputs)
            outputs = call(*arguments, **named)
            if index == self.layer_range.stop - 1 and not self.is_last:
                reached.append(outputs)
                raise _CutReached
            return outputs

        earlier = [
            self.shared.model.get_submodule(name) for name, is_before in self.shared.neighbours.items() if is_before
        ]
        with intercepting(self.shared.layers, call_layer), frozen_statistics(*earlier if self.index else ()):
            try:
                with suppress(_CutReached):
                    reached.append(self.shared.model(batch, **side))
            except LookupError as error:
                if not self.index:
                    raise
                needs = "it needs more of the earlier layers than their output, such as shared keys or router logits"
                raise self._refuse(f"{needs} ({error!r})") from error
            if next(call_counter) != self.layer_range.stop:
                raise self._refuse("it must call each layer once and in order, without layerdrop")
        return reached.pop()

    def _refuse(self, reason: str) -> SettingError:
        return SettingError("model", type(self.shared.model).__name__, f"cannot be cut at {self.shared.name}: {reason}")


class EarlyExit(Layers):
    """What a language model does after its layers, applied to the outputs of `block`. It scores the batch's words."""

    def __init__(self, block: Layers) -> None:
        count = len(block.shared.layers)
        super().__init__(block.shared, block.index + 1, range(count, count), (), is_last=True)
        self.words: Tensor | slice = slice(None)
        if not hasattr(self._find_projection(), "weight"):
            right = "has no projection on words (get_output_embeddings): take heads.per_token or heads.linear"
            raise SettingError("model", type(self.shared.model).__name__, right)

    def _find_projection(self) -> Any:
        models = (module for module in self.shared.model.modules() if hasattr(module, "get_output_embeddings"))
        return next((model.get_output_embeddings() for model in models), None)

    def choose_words(self, labels: Tensor) -> Tensor:
        """Choose the words that the next call scores, and return the labels as positions among them."""
        tokens = self.shared.handed[self.index][0]
        self.words = torch.cat([tokens.flatten(), labels[labels >= 0]]).unique()
        return torch.searchsorted(self.words, labels.contiguous()).where(labels >= 0, labels)

    def _run(self, inputs: Tensor, side: dict[str, Any]) -> Any:
        projection = self._find_projection()
        weights = [tensor[self.words] for tensor in (projection.weight, projection.bias) if tensor is not None]
        self.words = slice(None)
        with intercepting([projection], lambda _, __, features: linear(features, *weights)):
            return super()._run(inputs, side)


def _make_nan_like(tensor: Tensor) -> Tensor:
    """Return NaN in this shape, without memory, in place of a value that the model should not need."""
    return torch.full((), torch.nan, dtype=tensor.dtype, device=tensor.device).expand(tensor.shape)
