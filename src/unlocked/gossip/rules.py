"""Gossip rules: what one worker does with time, with a gradient and with a neighbour's message.

A registered rule is a value of the setting `method`, and trains in the simulator. The two of the paper are written
here as rules, to be read and subclassed; their runs use `Engine`, which does the same for many workers at once.
"""

from __future__ import annotations  # else reading the options of a rule would import torch

from collections.abc import Callable
from typing import Any

import networkx as nx
lazy from torch import Tensor

from unlocked import registry
from unlocked.gossip import topology
from unlocked.gossip.momentum import Constants, average_, descend_, mix_

RULES: dict[str, type[Rule]] = {}


def register(name: str, *, label: str = "", colour: str = "") -> Callable[[type[Rule]], type[Rule]]:
    """Return a decorator that registers a subclass of `Rule`.

    Args:
        name: Its value of the setting `method`: lower-case letters, digits and underscores.
        label: Its name in tables and legends; by default `name`.
        colour: Its colour in figures, as #RRGGBB.
    """
    registry.check("gossip rule", name, {*RULES, "allreduce"})
    registry.set_look("gossip rule", name, label, colour)

    def add(rule: type[Rule]) -> type[Rule]:
        is_rule = all(hasattr(rule, method) for method in ("elapse", "descend", "send", "receive"))
        registry.require("gossip rule", name, is_rule, "must be a subclass of Rule")
        RULES[name] = rule
        return rule

    return add


@register("baseline")
class Rule:
    """One worker of plain gossip (eq. 6 of Nabli et al. 2023). Subclasses override what they do differently.

    Checkpoints and evaluations copy its attributes: keep state in tensors, numbers, and lists or dicts of them.
    What its methods are given is its own, to keep or to change. A further argument of the constructor with a default,
    such as `beta=0.9`, is the setting `options.beta`.

    Args:
        x: The worker's parameters (d,). Gradients and evaluations use the attribute `x`.
        graph: The graph over all workers.
        rate: Averagings per worker and gradient time: the setting, or fewer if the link cannot carry so many messages.
        rank: The worker's node in the graph.
    """

    def __init__(self, x: Tensor, graph: nx.Graph, rate: float, rank: int) -> None:
        self.x = x

    def elapse(self, time: float) -> None:
        """Let `time` pass, in mean durations of a gradient. Called before each of the worker's events."""

    def descend(self, direction: Tensor, lr: float) -> None:
        """Make a step of size `lr` against `direction`, the gradient with SGD's momentum and weight decay."""
        self.x.add_(direction, alpha=-lr)

    def send(self) -> Any:
        """Return the message for a neighbour. It is copied, and both workers send before either receives.

        Its bytes count as sent, and take time on a link with a `clock.bandwidth`.
        """
        return self.x

    def receive(self, message: Any) -> None:
        """Average with the neighbour that has sent this `message`."""
        self.x.add_(self.x - message, alpha=-0.5)


@register("acid")
class Acid(Rule):
    """One worker of A²CiD² (eq. 4 and algorithm 1), with the attributes `x_tilde` and `constants`.

    It takes `x`, `graph`, `rate` and `rank` as `Rule` does.
    """

    def __init__(self, x: Tensor, graph: nx.Graph, rate: float, rank: int) -> None:
        self.x = x
        self.x_tilde = x.clone()
        self.constants = Constants.accelerated(*topology.chi(graph, rate))

    def elapse(self, time: float) -> None:
        mix_(self.x, self.x_tilde, self.constants.eta, time)

    def descend(self, direction: Tensor, lr: float) -> None:
        descend_(self.x, self.x_tilde, direction, self.constants, lr)

    def receive(self, message: Any) -> None:
        average_(self.x, self.x_tilde, self.x - message, self.constants)
