"""Cuts a model whose modules are not simply a chain, by following one tensor through its `forward`.

Each part runs a stretch of the recorded nodes (see `recording`). One tensor goes from part to part as its input. What
else a later part reads needs no gradient, such as sizes and masks, and is handed over on the side; what depends on
parameters alone is computed again.
"""

import operator
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor, fx, nn
from torch.utils.checkpoint import checkpoint

from unlocked._utils.signatures import read_signature
from unlocked._utils.torch_internals import get_slots
from unlocked.errors import SettingError, choose, format_with_type
from unlocked.forward_gradient import recording, stretches
from unlocked.forward_gradient.parts import ModelPart, SharedForward
from unlocked.forward_gradient.recording import Answers, Recording
from unlocked.forward_gradient.stretches import Path

REMEDY = "write its blocks as an nn.Sequential"

MAX_CACHED_PATHS = 128  # older ones are recorded again when they are needed


def calls_in_order(model: nn.Module, children: Sequence[str], flattens: bool) -> bool:
    """Return whether the model's `forward` does nothing but pass its input through these children, in this order.

    With `flattens`, the input of the last one has to be flattened. Raises `SettingError` if the model cannot be traced.
    """
    for recordings in _record_both_modes(model, children[:1]):
        all_nodes = [node for node in recordings[0].nodes if stretches.get_operation_name(node) != "size"]
        _, *nodes, _ = all_nodes
        if len(recordings) > 1 or any(node.meta["no_grad"] or node.meta["checkpointed"] for node in nodes):
            return False
        if not all(
            [source for source in node.all_input_nodes if source in all_nodes] == [previous]
            for previous, node in pairwise(all_nodes)
        ):
            return False
        if flattens and not (
            len(nodes) > 1 and stretches.get_operation_name(nodes.pop(-2)) in ("flatten", "view", "reshape")
        ):
            return False
        if [node.target for node in nodes] != [f"model.{name}" for name in children]:
            return False
    return True


def cut(model: nn.Module, at: Sequence[int | str]) -> list[nn.Module]:
    """Cut a model before the modules named in `at`. The parts, one more than cuts, share the model's parameters."""
    if not (names := [name for name, _ in model.named_modules() if name]):
        raise SettingError("model", type(model).__name__, f"has no modules inside to cut between: {REMEDY}")
    cuts = [choose("at", str(place), names) for place in at]
    if not cuts:
        raise stretches.make_order_error(cuts)
    modes = _record_both_modes(model, cuts)
    forward = Forward(
        model, cuts, stretches.list_later_modules([recording for recordings in modes for recording in recordings], cuts)
    )
    paths = [path for recordings in modes for path in forward.divide_valid(iter(recordings))]
    return [Part(forward, index, paths) for index in range(len(cuts) + 1)]


def _list_required(model: nn.Module) -> tuple[str, ...]:
    """Return the names of the side inputs without which a model cannot be called."""
    parameters = [*read_signature(model.forward).parameters.values()][1:]
    by_name = [
        parameter
        for parameter in parameters
        if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
    ]
    return tuple(parameter.name for parameter in by_name if parameter.default is parameter.empty)


def _record_both_modes(model: nn.Module, cuts: Sequence[str]) -> list[list[Recording]]:
    """Return the paths without an error in training and in evaluation. Raises `SettingError` if a mode has none."""
    before = {module: module.training for module in model.modules()}
    modes = []
    try:
        for training in (True, False):
            for module in before:
                module.training = training
            modes.append(list(recording.record_paths(model, cuts, _list_required(model))))
    finally:
        for module, training in before.items():
            module.training = training
    for recordings in modes:
        if all(recorded.error for recorded in recordings):
            error = max(recordings, key=lambda recorded: len(recorded.nodes)).error
            assert error is not None
            right = f"has a forward that cannot be traced ({format_with_type(error)}): {REMEDY}"
            raise SettingError("model", type(model).__name__, right)
    return [[recorded for recorded in recordings if recorded.error is None] for recordings in modes]


@dataclass
class Progress:
    """How far a batch has come through the `forward`."""

    settings: tuple[Any, ...]  # see `Forward.read_settings`
    names: tuple[str, ...]  # of the side inputs
    answers: Answers = ()
    values: dict[int, Any] = field(default_factory=dict)  # keyed by the place of their node


class Forward(SharedForward):
    """The `forward` of a model, which all of its parts share: the known paths, and what they hand to each other."""

    def __init__(self, model: nn.Module, cuts: Sequence[str], later: Sequence[set[str]]) -> None:
        super().__init__(model, recording.list_traced_modules(model, cuts))
        self.cuts = cuts
        self.later = later
        self.required = _list_required(model)
        self.paths: list[tuple[tuple[Any, ...], Path]] = []  # with the settings under which they were recorded

    def __getstate__(self) -> dict[str, Any]:
        return {**super().__getstate__(), "paths": []}

    def read_settings(self) -> tuple[Any, ...]:
        """Return the plain attributes that the recorded code may read, such as `training` or a rate of dropout."""
        attributes = (pair for module in self.opened for pair in vars(module).items())
        return tuple(pair for pair in attributes if isinstance(pair[1], (int, float, str)))

    def find_path(self, progress: Progress) -> Path:
        """Return a path through `forward` that takes the branches that this batch has taken so far."""
        for settings, path in self.paths:
            is_alike = settings == progress.settings and path.recording.whole.names == progress.names
            if is_alike and path.recording.answers[: len(progress.answers)] == progress.answers:
                return path
        path = next(self.divide_valid(recording.record_paths(self.model, self.cuts, progress.names, progress.answers)))
        self.paths = [(progress.settings, path), *self.paths[: MAX_CACHED_PATHS - 1]]
        return path

    def divide_valid(self, recordings: Iterator[Recording]) -> Iterator[Path]:
        """Yield the recordings that can be cut. If there is none, raise the error of the first."""
        errors: list[Exception] = []
        has_valid = False
        for recorded in recordings:
            try:
                yield stretches.divide_at_cuts(recorded, self.cuts, self.later)
                has_valid = True
            except Exception as error:  # the model's own, or a `SettingError`
                errors.append(error)
        if not has_valid:
            raise errors[0]


class Part(ModelPart):
    """A part that runs a stretch of recorded nodes."""

    shared: Forward

    def __init__(self, forward: Forward, index: int, paths: Sequence[Path]) -> None:
        super().__init__(forward, index)
        for path in paths:
            for name in path.list_used_names(index):
                self._adopt(path.recording.whole, name)

    def forward(self, inputs: Any, **side: Any) -> Any:
        run = torch.compiler.disable(self._run, recursive=False) if torch.compiler.is_compiling() else self._run
        return run(inputs, side)

    def _run(self, inputs: Any, side: dict[str, Any]) -> Any:
        names = self.shared.required if self.index else tuple(side)
        progress = Progress(self.shared.read_settings(), names, (), dict(enumerate(side.values(), 1)))
        if (handed := self.shared.handed.get(self.index)) and handed["settings"] == progress.settings:
            progress = Progress(**handed | {"values": dict(handed["values"])})
        path = self.shared.find_path(progress)
        place = path.starts[self.index]
        if len(progress.answers) != sum("answer" in node.meta for node in path.nodes[:place]):
            raise self._out_of_turn()
        progress.values[path.entering[self.index]] = inputs
        device = inputs.device.type if isinstance(inputs, Tensor) else "cpu"
        while place < path.starts[self.index + 1]:
            path = self._run_node(path, place, progress, device)
            place += 1
        if self.index == len(self.shared.cuts):
            return fx.node.map_arg(path.nodes[-1].args[0], lambda node: self._get_value(path, node, progress, device))
        self.shared.handed[self.index + 1] = vars(progress) | {"values": path.select_side_values(progress.values)}
        return self._get_value(path, path.nodes[path.entering[self.index + 1]], progress, device)

    def _run_node(self, path: Path, place: int, progress: Progress, device: str) -> Path:
        """Run one node. Returns the path on which to go on."""
        node = path.nodes[place]
        value = progress.values[place] = self._compute_node(path, node, progress, device)
        for done in progress.values.keys() & path.last_read.get(place, ()):
            progress.values[done] = stretches.make_placeholder(progress.values[done])
        if "answer" not in node.meta:
            return path
        progress.answers += (value,)
        return path if value == node.meta["answer"] else self.shared.find_path(progress)

    def _get_value(self, path: Path, node: fx.Node, progress: Progress, device: str) -> Any:
        place = path.places[node]
        if place not in progress.values:
            if node in path.batch_dependent:
                raise self._out_of_turn()
            progress.values[place] = self._compute_node(path, node, progress, device)
        return progress.values[place]

    def _compute_node(self, path: Path, node: fx.Node, progress: Progress, device: str) -> Any:
        arguments, options = fx.node.map_arg(
            (node.args, node.kwargs), lambda given: self._get_value(path, given, progress, device)
        )
        arguments = _make_mutable(arguments)
        options = _make_mutable(options)
        if node.op == "get_attr":
            return self._fetch_attribute(path, node.target)
        with _recorded_context(node, device):
            if node.op == "call_method":
                return getattr(arguments[0], node.target)(*arguments[1:], **options)
            function = node.target if node.op == "call_function" else self._fetch_attribute(path, node.target)
            if node.meta["checkpointed"]:
                return checkpoint(lambda *given: function(*given, **options), *arguments, use_reentrant=False)
            return function(*arguments, **options)

    def _fetch_attribute(self, path: Path, name: str) -> Any:
        """Return a module, parameter or buffer from this part, where torch may replace it; else from the model."""
        holder, _, last = name.rpartition(".")
        source = path.recording.whole.get_submodule(holder)
        value = getattr(source, last)
        if any(last in get_slots(source, kind) for kind in ("modules", "parameters", "buffers")):
            try:
                return operator.attrgetter(name)(self)
            except AttributeError:
                if isinstance(value, nn.Parameter) or (isinstance(value, nn.Module) and list(value.parameters())):
                    right = f"now uses {name.removeprefix('model.')}, which it did not when it was cut: split it again"
                    raise SettingError("model", type(self.shared.model).__name__, right) from None
        return value


def _make_mutable(value: Any) -> Any:
    """Return arguments with ordinary lists and dictionaries in place of the immutable ones of torch.fx."""
    if type(value) is fx.immutable_collections.immutable_dict:
        return {key: _make_mutable(entry) for key, entry in value.items()}
    if type(value) is fx.immutable_collections.immutable_list:
        return [*map(_make_mutable, value)]
    return tuple(map(_make_mutable, value)) if type(value) is tuple else value


@contextmanager
def _recorded_context(node: fx.Node, device: str) -> Iterator[None]:
    """Enter the `no_grad` and `autocast` under which a node was recorded."""
    with ExitStack() as stack:
        if node.meta["no_grad"]:
            stack.enter_context(torch.no_grad())
        if device in node.meta.get("autocast", ()):
            stack.enter_context(torch.autocast(device, *node.meta["autocast"][device]))
        yield
