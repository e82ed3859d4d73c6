"""Targets: the gradients that an update should follow, given at every block's output.

- `global`: the gradient of the net's loss.
- `local`: the gradient of the block's own auxiliary loss.
- `intermediate`: the gradient of the next block's auxiliary loss, through that block. For the block before the last,
  this is the global target.
"""

from __future__ import annotations  # `inspect.signature` would not find torch's names

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from unlocked.registry import check, set_look

if TYPE_CHECKING:  # `dataclass` would carry out a lazy import
    from torch import Tensor


@dataclass(frozen=True)
class Target:
    """A target, with everything that training, tables and figures need to know about it.

    Attributes:
        name: The name in settings: lower-case letters, digits and underscores.
        label: The name in tables and legends; by default `name`.
        colour: The colour in figures, as #RRGGBB; by default one is chosen.
        exact: The name of the method in which the guess is this target itself, such as `backpropagation`.
        function: Computes the target at a block's output, (N, ...), from two gradients there: that of the net's loss,
            and that of the block's own loss. Either may be None if the target does not use it. With
            `uses_next` it is given a third, that of the next block's loss. Further arguments with a default are
            its `options` (see `Method`).
        uses_net: Whether the target uses the gradient of the net's loss.
        uses_heads: Whether the target uses the gradient of the block's own loss.
        loss: The loss whose gradient the target is: `net`, `head` (the block's own) or `next` (the next block's). None
            if it is none of them; such a target cannot be used in forward mode.
        uses_next: Whether the target uses the gradient of the next block's loss.
    """

    name: str
    label: str = ""
    colour: str = ""
    exact: str = ""
    function: Callable[..., Tensor] = lambda whole, *_: whole
    uses_net: bool = False
    uses_heads: bool = False
    loss: str | None = None
    uses_next: bool = False

    @property
    def trains_heads(self) -> bool:
        """Whether the target comes from auxiliary nets, which then learn from their own losses."""
        return self.uses_heads or self.uses_next

    def compute(self, whole: Tensor | None, own: Tensor | None, of_next: Tensor | None, /, **options: Any) -> Tensor:
        """Compute the target from three gradients: `whole` (the net's loss), `own` and `of_next` (local losses).

        The `options` go to its function.
        """
        gradients = (whole, own, of_next) if self.uses_next else (whole, own)
        return self.function(*gradients, **options)


TARGETS: dict[str, Target] = {}  # in order of registration
BUILT_IN: set[str] = set()  # built-in targets; only others can be replaced


def list_common_checks(entry: Any) -> tuple[tuple[object, str], ...]:
    """Return the checks that guesses and targets share, for `registry.check`: pairs (whether it is wrong, message)."""
    return (
        (not re.fullmatch(r"(#[0-9A-Fa-f]{6})?", str(entry.colour)), "needs a colour for figures, like #0072B2"),
        (not callable(entry.function), "needs a function that can be called"),
    )


def add_label_and_colour(kind: str, entry: Any) -> Any:
    """Return a guess or target with a label and a colour."""
    set_look(kind, entry.name, entry.label, entry.colour)
    if entry.label and entry.colour:
        return entry
    return replace(entry, label=entry.label or entry.name, colour=entry.colour or "#7B3294")


def register(target: Target) -> None:
    """Add a target, or replace a custom target of the same name.

    Args:
        target: The target to add.

    Raises:
        SettingError: If the name belongs to a built-in target, or if the fields are invalid or contradict each other.
    """
    is_used = {"net": target.uses_net, "head": target.uses_heads, "next": target.uses_next}
    losses = [loss for loss in is_used if is_used[loss]]
    check(
        "target",
        target.name,
        BUILT_IN or TARGETS,
        *list_common_checks(target),
        (not losses, "must come from somewhere: uses_net, uses_heads, uses_next"),
        (target.loss not in (None, *losses), "needs as loss: net, head, next (one that it uses), or None"),
    )
    TARGETS[target.name] = add_label_and_colour("target", target)


names = TARGETS.keys
get = TARGETS.__getitem__

register(Target("global", "global", "#000000", "backpropagation", uses_net=True, loss="net"))
register(Target("local", "local", "#CC79A7", "local learning", lambda _whole, own: own, uses_heads=True, loss="head"))
register(
    Target(
        "intermediate",
        "intermediate",
        "#E69F00",
        "",
        lambda _whole, _own, of_next: of_next,
        uses_next=True,
        loss="next",
    )
)
BUILT_IN.update(TARGETS)
