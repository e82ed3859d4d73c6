"""Divides a recorded path through a `forward` into stretches, and finds the one tensor that enters each."""

from __future__ import annotations

import operator
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from torch import Tensor, fx, nn
from torch.utils._pytree import tree_map_only

from unlocked.errors import SettingError
from unlocked.forward_gradient.recording import Recording, changes_in_place

# Operations by what they need of their arguments: only shape and type of the first, or of all but the first.
OF_SHAPE = {
    *("shape", "size", "dim", "ndim", "numel", "len", "dtype", "device", "is_cuda", "is_floating_point", "has_type"),
    *("zeros_like", "ones_like", "full_like", "empty_like", "rand_like", "randn_like"),
    *("new_zeros", "new_ones", "new_full", "new_empty", "new_tensor"),
}
LIKE_OTHER = {"to", "type_as", "view_as", "reshape_as", "expand_as"}
WITHOUT_GRADIENT = {
    *("eq", "ne", "lt", "le", "gt", "ge", "isnan", "isfinite", "any", "all", "argmax", "argmin", "argsort"),
    *("bool", "int", "long", "index", "item", "tolist", "detach"),
}


class Path:
    """A recording that is divided at the cuts.

    Attributes:
        places: The place of every node in `nodes`.
        starts: The place at which each part begins, and that of the output.
        entering: The place of the node whose value is the input of each part.
        of_inputs: The nodes that depend on the values of the model's input, or on chance.
        with_gradient: The nodes through which a gradient may flow.
        done: For a place, those of the nodes whose values are not read after it.
    """

    def __init__(self, recording: Recording, starts: Sequence[int], cuts: Sequence[str]) -> None:
        self.recording = recording
        self.nodes = recording.nodes
        self.places = {node: place for place, node in enumerate(self.nodes)}
        self.starts = [1 + len(recording.whole.names), *starts, len(self.nodes) - 1]
        self.of_inputs = {*self.nodes[: self.starts[0]]}
        self.with_gradient = {self.nodes[0]}
        self._readers: dict[fx.Node, list[fx.Node]] = {node: [] for node in self.nodes}
        for node in self.nodes[1:]:
            self._follow(node)
        self.entering = [0, *map(self._entering, starts, cuts)]
        self.done: dict[int, list[int]] = {}
        # after a question, another path may be taken, with other readers
        last_question = max((place for node, place in self.places.items() if "answer" in node.meta), default=0)
        for node in self.of_inputs:
            if self._readers[node]:
                last = max(last_question + 1, self.places[self._readers[node][-1]])
                self.done.setdefault(last, []).append(self.places[node])

    def names(self, part: int) -> Iterator[str]:
        """Yield the names of the modules, parameters and buffers that a part uses."""
        seen = set()

        def of(node: fx.Node) -> Iterator[str]:
            seen.add(node)
            for given in node.all_input_nodes:
                if given not in seen and self._is_computed_again(given):
                    yield from of(given)
            if node.op in ("get_attr", "call_module"):
                yield node.target

        is_last = part == len(self.entering) - 1
        for node in self.nodes[self.starts[part] : self.starts[part + 1] + is_last]:
            yield from of(node)

    def aside(self, values: Mapping[int, Any]) -> dict[int, Any]:
        """Return what later parts may read of these values: none that holds a gradient, but the shapes of all."""
        kept = {}
        for place, value in values.items():
            node = self.nodes[place]
            if not self._is_computed_again(node):
                kept[place] = like(value) if place and node in self.with_gradient else value
        return kept

    def _is_computed_again(self, node: fx.Node) -> bool:
        return node not in self.of_inputs and (node.op == "get_attr" or node in self.with_gradient)

    def _follow(self, node: fx.Node) -> None:
        """Find out what a node depends on. If it changes a tensor in place, so does that tensor from now on."""
        name = name_of(node)
        read = _read(node)
        for given in read:
            self._readers[given].append(node)
        attribute = (
            operator.attrgetter(node.target)(self.recording.whole) if node.op in ("get_attr", "call_module") else None
        )
        layers = list(attribute.modules()) if isinstance(attribute, nn.Module) else []
        learns = isinstance(attribute, nn.Parameter) or any(layer._parameters for layer in layers)
        names = " ".join([name, *(type(layer).__name__ for layer in layers)]).lower()
        is_random = any(word in names for word in ("drop", "rand", "draw", "bernoulli", "normal_"))
        changed = [node, *_changed_by(node)]
        if is_random or not self.of_inputs.isdisjoint(read):
            self.of_inputs.update(changed)
        stops = name in WITHOUT_GRADIENT or "answer" in node.meta or (node.meta["no_grad"] and node.op != "get_attr")
        if not stops and (learns or not self.with_gradient.isdisjoint(read)):
            self.with_gradient.update(changed)

    def _differentiated(self) -> set[fx.Node]:
        """Return the nodes that a gradient from the output may reach."""
        reached = {self.nodes[-1]}
        for node in reversed(self.nodes):
            if node in self.with_gradient and not reached.isdisjoint([*self._readers[node], *_changed_by(node)]):
                reached.add(node)
        return reached

    def _entering(self, start: int, cut: str) -> int:
        """Return the place of the one tensor that crosses a cut. Raises `SettingError` if there is no such."""
        readers = {
            node: later
            for node in self.nodes[:start]
            if node in self.of_inputs
            and (later := [reader for reader in self._readers[node] if self.places[reader] >= start])
        }
        needed = [node for node in readers if node in self.with_gradient]
        if self.nodes[0] in needed and self._differentiated().isdisjoint(readers[self.nodes[0]]):
            needed.remove(self.nodes[0])  # the model's input, if only masks are made from it
        if len(needed) > 1 or not readers:
            right = f"a block returns one tensor, and {len(needed)} are still used there: cut elsewhere"
            raise SettingError("at", cut, right)
        first_called = (given for node in self.nodes[start:] if node.op == "call_module" for given in _read(node))
        return self.places[next(node for node in (*needed, *first_called, *readers) if node in readers)]


def divide_at_cuts(recording: Recording, cuts: Sequence[str], later: Sequence[set[str]]) -> Path:
    """Divide a recording at the cuts. Raises its error if it has one, and `SettingError` if it cannot be cut.

    If the module of a cut is skipped on this path, the cut is before any of the modules `later` for it.
    """
    if recording.error is not None:
        raise recording.error
    if recording.lost:
        right = f"has a forward that {recording.lost[0]}, which its blocks would not: move that into one of its modules"
        raise SettingError("model", type(recording.whole.model).__name__, right)
    starts = [_start(recording, cut, modules) for cut, modules in zip(cuts, later, strict=True)]
    if any(a > b for a, b in pairwise(starts)):
        raise out_of_order(cuts)
    return Path(recording, starts, cuts)


def later_modules(recordings: Sequence[Recording], cuts: Sequence[str]) -> list[set[str]]:
    """Return for every cut the modules that are only called from there on, on the longest path that has all cuts."""
    for one in sorted(recordings, key=lambda one: -len(one.nodes)):
        starts = [next(_inside(one, cut), 0) for cut in cuts]
        if all(a < b for a, b in pairwise([1 + len(one.whole.names), *starts, len(one.nodes) - 1])):
            return [_modules(one.nodes[start:]) - _modules(one.nodes[:start]) for start in starts]
    raise out_of_order(cuts)


def out_of_order(cuts: Sequence[str]) -> SettingError:
    """Return the error for cuts that are missing, at the start, or not in order."""
    return SettingError("at", list(cuts), "must name modules in the order in which they are called")


def name_of(node: fx.Node) -> str:
    """Return the name of the function, method or attribute of a node; empty for modules and their tensors."""
    if node.op == "call_function":
        return str(node.args[1] if node.target is getattr else getattr(node.target, "__name__", ""))
    return str(node.target) if node.op == "call_method" else ""


def like(value: Any) -> Any:
    """Return a value in which every tensor is replaced by one of the same shape, type and device, without memory."""
    return tree_map_only(Tensor, lambda tensor: tensor.detach().new_empty(()).expand(tensor.shape), value)


def _inside(recording: Recording, module: str) -> Iterator[int]:
    """Yield the places of the nodes that belong to calls of a module."""
    for place, node in enumerate(recording.nodes):
        if any(f"{name}.".startswith(f"model.{module}.") for name in node.meta.get("nn_module_stack", ())):
            yield place


def _start(recording: Recording, cut: str, later: set[str]) -> int:
    called = (place for place, node in enumerate(recording.nodes) if _modules([node]) & later)
    place = next(called, len(recording.nodes) - 1)
    if (first_inside := next(_inside(recording, cut), place + 1)) <= place:
        return first_inside
    for before in reversed(range(place)):  # the module is skipped, most likely because of the latest answer
        if "answer" in recording.nodes[before].meta:
            return before + 1
        if recording.nodes[before].op == "call_module":
            break
    return place


def _modules(nodes: Sequence[fx.Node]) -> set[str]:
    return {node.target for node in nodes if node.op == "call_module"}


def _read(node: fx.Node) -> list[fx.Node]:
    """Return the nodes of which this one needs more than shape and type."""
    name = name_of(node)
    arguments = node.args[1:] if name in OF_SHAPE else node.args[:1] if name in LIKE_OTHER else node.args
    read: list[fx.Node] = []
    fx.node.map_arg((arguments, node.kwargs), read.append)
    return read


def _changed_by(node: fx.Node) -> Iterator[fx.Node]:
    """Yield the node whose tensor this one changes in place, and those of which that is a slice."""
    changed = node.args[0] if node.args and changes_in_place(name_of(node)) else None
    while isinstance(changed, fx.Node):
        yield changed
        changed = changed.args[0] if name_of(changed) == "getitem" else None
