"""Tracing with torch.fx alone, for programs that import it from `tracing`. `split` uses `recording` instead."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from torch import fx, nn

from unlocked.errors import SettingError, named
from unlocked.forward_gradient.tracing import REMEDY


class Tracer(fx.Tracer):
    """Records the calls of modules. Of a module that contains a cut, it records what happens inside instead."""

    def __init__(self, cuts: Sequence[str]) -> None:
        super().__init__()
        places = [place.split(".") for place in cuts]
        self._opened = {".".join(place[:length]) for place in places for length in range(len(place))}

    def is_leaf_module(self, m: nn.Module, module_qualified_name: str) -> bool:
        return module_qualified_name not in self._opened


def traced(whole: nn.Module, cuts: Sequence[str]) -> fx.Graph:
    """Return the model's graph. Raises `SettingError` if it cannot be traced, or depends on the training mode."""
    model = type(whole.model).__name__
    graphs = []
    modes = {part: part.training for part in whole.modules()}
    try:
        for training in (True, False):
            whole.train(training)
            graphs.append(Tracer(cuts).trace(whole))
    except Exception as error:  # the model's own code runs with stand-ins for tensors, and can raise anything
        raise SettingError("model", model, f"has a forward that cannot be traced ({named(error)}): {REMEDY}") from None
    finally:
        for part, mode in modes.items():
            part.training = mode
    if str(graphs[0]) != str(graphs[1]):
        raise SettingError("model", model, f"has a forward that depends on the training mode: {REMEDY}")
    return graphs[0]


def part(whole: nn.Module, nodes: Sequence[fx.Node], given: fx.Node, wanted: Any) -> fx.GraphModule:
    """Return a module that computes the node `wanted` from the node `given`."""
    graph = fx.Graph()
    copies = {given: graph.placeholder("inputs")}

    def copied(node: fx.Node) -> fx.Node:
        if node not in copies:  # a parameter that an earlier part has read
            copies[node] = graph.node_copy(node, copied)
        return copies[node]

    for node in nodes:
        copied(node)
    graph.output(fx.map_arg(wanted, copied))
    return fx.GraphModule(whole, graph, "Part")
