"""Divides a recorded path through a `forward` into stretches, and finds the one tensor that enters each."""

import operator
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from torch import Tensor, fx, nn

from unlocked._utils.torch_internals import get_slots, tree_map_only
from unlocked.errors import SettingError
from unlocked.forward_gradient.recording import Recording, changes_in_place

# Operations that read only shape and type of their first argument, or of the others.
READS_SHAPE_OF_FIRST = {
    *("shape", "size", "dim", "ndim", "numel", "len", "dtype", "device", "is_cuda", "is_floating_point", "has_type"),
    *("zeros_like", "ones_like", "full_like", "empty_like", "rand_like", "randn_like"),
    *("new_zeros", "new_ones", "new_full", "new_empty", "new_tensor"),
}
READS_SHAPE_OF_OTHERS = {"to", "type_as", "view_as", "reshape_as", "expand_as"}
WITHOUT_GRADIENT = {
    *("eq", "ne", "lt", "le", "gt", "ge", "isnan", "isfinite", "any", "all", "argmax", "argmin", "argsort"),
    *("bool", "int", "long", "index", "item", "tolist", "detach"),
}


class Path:
    """One recorded path through a model's `forward`, divided at the cuts.

    Attributes:
        places: The place of every node in `nodes`.
        starts: The place at which each part begins, and that of the output.
        entering: The place of the node whose value is the input of each part.
        batch_dependent: The nodes that depend on the values of the model's input, or on chance.
        with_gradient: The nodes through which a gradient may flow.
        last_read: For each place, the places of the nodes whose values are not read after it.
    """

    def __init__(self, recording: Recording, starts: Sequence[int], cuts: Sequence[str]) -> None:
        self.recording = recording
        self.nodes = recording.nodes
        self.places = {node: place for place, node in enumerate(self.nodes)}
        self.starts = [1 + len(recording.whole.names), *starts, len(self.nodes) - 1]
        self.batch_dependent = {*self.nodes[: self.starts[0]]}
        self.with_gradient = {self.nodes[0]}
        self._readers: dict[fx.Node, list[fx.Node]] = {node: [] for node in self.nodes}
        for node in self.nodes[1:]:
            self._add_dependencies(node)
        self.entering = [0, *map(self._find_block_input, starts, cuts, strict=True)]
        self.last_read: dict[int, list[int]] = {}
        # after a question, another path may be taken, with other readers
        last_question = max((place for node, place in self.places.items() if "answer" in node.meta), default=0)
        for node in self.batch_dependent:
            if self._readers[node]:
                last = max(last_question + 1, self.places[self._readers[node][-1]])
                self.last_read.setdefault(last, []).append(self.places[node])

    def list_used_names(self, part: int) -> Iterator[str]:
        """Yield the names of the modules, parameters and buffers that a part uses."""
        seen = set()

        def visit(node: fx.Node) -> Iterator[str]:
            seen.add(node)
            for source in node.all_input_nodes:
                if source not in seen and self._is_computed_again(source):
                    yield from visit(source)
            if node.op in ("get_attr", "call_module"):
                yield node.target

        is_last = part == len(self.entering) - 1
        stop = len(self.nodes) if is_last else self.starts[part + 1]
        for node in self.nodes[self.starts[part] : stop]:
            yield from visit(node)

    def select_side_values(self, values: Mapping[int, Any]) -> dict[int, Any]:
        """Return the values that later parts may read, with placeholders for those that have a gradient."""
        kept = {}
        for place, value in values.items():
            node = self.nodes[place]
            if not self._is_computed_again(node):
                kept[place] = make_placeholder(value) if place and node in self.with_gradient else value
        return kept

    def _is_computed_again(self, node: fx.Node) -> bool:
        return node not in self.batch_dependent and (node.op == "get_attr" or node in self.with_gradient)

    def _add_dependencies(self, node: fx.Node) -> None:
        """Find out what a node depends on. If it changes a tensor in place, so does that tensor from now on."""
        name = get_operation_name(node)
        read = _list_read_nodes(node)
        for given in read:
            self._readers[given].append(node)
        attribute = (
            operator.attrgetter(node.target)(self.recording.whole) if node.op in ("get_attr", "call_module") else None
        )
        layers = list(attribute.modules()) if isinstance(attribute, nn.Module) else []
        learns = isinstance(attribute, nn.Parameter) or any(get_slots(layer, "parameters") for layer in layers)
        names = " ".join([name, *(type(layer).__name__ for layer in layers)]).lower()
        is_random = any(word in names for word in ("drop", "rand", "draw", "bernoulli", "normal_"))
        changed = [node, *_find_changed_nodes(node)]
        if is_random or not self.batch_dependent.isdisjoint(read):
            self.batch_dependent.update(changed)
        stops = name in WITHOUT_GRADIENT or "answer" in node.meta or (node.meta["no_grad"] and node.op != "get_attr")
        if not stops and (learns or not self.with_gradient.isdisjoint(read)):
            self.with_gradient.update(changed)

    def _find_differentiated(self) -> set[fx.Node]:
        """Return the nodes that backpropagation from the output may reach."""
        reached = {self.nodes[-1]}
        for node in reversed(self.nodes):
            if node in self.with_gradient and not reached.isdisjoint(
                [*self._readers[node], *_find_changed_nodes(node)]
            ):
                reached.add(node)
        return reached

    def _find_block_input(self, start: int, cut: str) -> int:
        """Return the position of the one tensor that crosses a cut. Raises `SettingError` unless there is one."""
        readers = {
            node: later
            for node in self.nodes[:start]
            if node in self.batch_dependent
            and (later := [reader for reader in self._readers[node] if self.places[reader] >= start])
        }
        needed = [node for node in readers if node in self.with_gradient]
        if self.nodes[0] in needed and self._find_differentiated().isdisjoint(readers[self.nodes[0]]):
            needed.remove(self.nodes[0])  # the model's input, if only masks are made from it
        if len(needed) > 1 or not readers:
            right = f"a block returns one tensor, and {len(needed)} are still used there: cut elsewhere"
            raise SettingError("at", cut, right)
        first_called = (
            given for node in self.nodes[start:] if node.op == "call_module" for given in _list_read_nodes(node)
        )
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
    starts = [_find_start(recording, cut, modules) for cut, modules in zip(cuts, later, strict=True)]
    if any(a > b for a, b in pairwise(starts)):
        raise make_order_error(cuts)
    return Path(recording, starts, cuts)


def list_later_modules(recordings: Sequence[Recording], cuts: Sequence[str]) -> list[set[str]]:
    """Return for every cut the modules that are only called from there on, on the longest path that has all cuts."""
    for recording in sorted(recordings, key=lambda recording: -len(recording.nodes)):
        starts = [next(_find_positions_inside(recording, cut), 0) for cut in cuts]
        if all(a < b for a, b in pairwise([1 + len(recording.whole.names), *starts, len(recording.nodes) - 1])):
            return [
                _list_called_modules(recording.nodes[start:]) - _list_called_modules(recording.nodes[:start])
                for start in starts
            ]
    raise make_order_error(cuts)


def make_order_error(cuts: Sequence[str]) -> SettingError:
    """Return the error for cuts that are missing, at the start, or not in order."""
    return SettingError("at", list(cuts), "must name modules in the order in which they are called")


def get_operation_name(node: fx.Node) -> str:
    """Return the name of the function, method or attribute of a node; empty for modules and their tensors."""
    if node.op == "call_function":
        return str(node.args[1] if node.target is getattr else getattr(node.target, "__name__", ""))
    return str(node.target) if node.op == "call_method" else ""


def make_placeholder(value: Any) -> Any:
    """Return a value in which every tensor is replaced by one of the same shape, type and device, without memory."""
    return tree_map_only(Tensor, lambda tensor: tensor.detach().new_empty(()).expand(tensor.shape), value)


def _find_positions_inside(recording: Recording, module: str) -> Iterator[int]:
    """Yield the places of the nodes that belong to calls of a module."""
    for place, node in enumerate(recording.nodes):
        if any(f"{name}.".startswith(f"model.{module}.") for name in node.meta.get("nn_module_stack", ())):
            yield place


def _find_start(recording: Recording, cut: str, later: set[str]) -> int:
    called = (place for place, node in enumerate(recording.nodes) if _list_called_modules([node]) & later)
    place = next(called, len(recording.nodes) - 1)
    if (first_inside := next(_find_positions_inside(recording, cut), place + 1)) <= place:
        return first_inside
    for before in reversed(range(place)):  # the module is skipped, most likely because of the latest answer
        if "answer" in recording.nodes[before].meta:
            return before + 1
        if recording.nodes[before].op == "call_module":
            break
    return place


def _list_called_modules(nodes: Sequence[fx.Node]) -> set[str]:
    return {node.target for node in nodes if node.op == "call_module"}


def _list_read_nodes(node: fx.Node) -> list[fx.Node]:
    """Return the nodes whose values this node reads, not only their shape and type."""
    name = get_operation_name(node)
    arguments = (
        node.args[1:] if name in READS_SHAPE_OF_FIRST else node.args[:1] if name in READS_SHAPE_OF_OTHERS else node.args
    )
    read: list[fx.Node] = []
    fx.node.map_arg((arguments, node.kwargs), read.append)
    return read


def _find_changed_nodes(node: fx.Node) -> Iterator[fx.Node]:
    """Yield the node whose tensor this one changes in place, and those of which that is a slice."""
    changed = node.args[0] if node.args and changes_in_place(get_operation_name(node)) else None
    while isinstance(changed, fx.Node):
        yield changed
        changed = changed.args[0] if get_operation_name(changed) == "getitem" else None
