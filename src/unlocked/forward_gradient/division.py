"""Checks that stages hold a net once and in order, and that nothing but their messages connects them."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations, pairwise

from torch import nn

from unlocked._utils.torch_internals import tree_leaves
from unlocked.errors import SettingError
from unlocked.forward_gradient.module import ForwardGradient
from unlocked.forward_gradient.parts import list_origins


@dataclass
class Share:
    """The parts and parameters of the model that one stage holds.

    Attributes:
        positions: The index of each of its parts, with the number of the model's blocks.
        held: The names of its parameters in the model.
        trained: The names of those that it trains.
        required: The names of all parameters of the given model; empty without one.
    """

    positions: list[tuple[int, int]]
    held: set[str]
    trained: set[str]
    required: set[str]


def describe_share(stage: ForwardGradient, model: nn.Module | None) -> Share:
    """Return which parts and parameters of the model a stage holds."""
    required = {} if model is None else dict(model.named_parameters())
    named = required or {name: p for origin in list_origins([stage]) for name, p in origin.parameters.items()}
    stage_parameters = {*stage.parameters()}
    held = {name for name, parameter in named.items() if parameter in stage_parameters}
    chain = [*stage.blocks, stage.auxiliaries[-1]] if stage.is_last else stage.blocks
    positions = [(origin.index, origin.blocks) for origin in list_origins(chain)]
    return Share(positions, held, {name for name in held if named[name].requires_grad}, {*required})


def check_division(shares: Sequence[Share]) -> None:
    """Raise `SettingError` unless the stages hold the whole model in order, and train each parameter in one place."""
    positions = [position for share in shares for position in share.positions]
    # Without a model to gather, its classifier may be replaced by another.
    optional_parts = 0 if shares[0].required else 1
    for (index, blocks), following in pairwise([(0, 0), *positions, (0, 0)]):
        if following != (index + 1, blocks) and not (following[0] == 0 and index >= blocks - optional_parts):
            right = (
                f"must be the parts 0 to {positions[0][1]} of the model, the last being its classifier, once in order"
            )
            raise SettingError(
                "blocks of the stages", [[index for index, _ in share.positions] for share in shares], right
            )
    if not positions and (missing := shares[0].required.difference(*(share.held for share in shares))):
        raise SettingError("parameter", min(missing), "is in no stage: divide the whole model among them")
    for (rank, share), (other_rank, other) in combinations(enumerate(shares), 2):
        if shared := (share.trained & other.held) | (share.held & other.trained):
            right = f"is in the stages {rank} and {other_rank}, where it would drift apart: untie or freeze it"
            raise SettingError("parameter", min(shared), right)


def check_self_contained(stage: ForwardGradient) -> None:
    """Raise `SettingError` if a stage has a loss that learns, or refers to a module outside itself."""
    if isinstance(stage.loss, nn.Module) and any(p.requires_grad for p in stage.loss.parameters()):
        raise SettingError("loss", type(stage.loss).__name__, "would only learn in the last stage: freeze it")
    stage_modules = {*stage.modules()}
    for module in stage.modules():
        for name, value in vars(module).items():
            if any(
                isinstance(leaf, nn.Module) and leaf not in stage_modules and _has_state(leaf)
                for leaf in tree_leaves(value)
            ):
                right = "is a module outside this stage, which sees no batch here: pass masks as side inputs"
                raise SettingError("attribute", f"{type(module).__name__}.{name}", right)


def _has_state(module: nn.Module) -> bool:
    """Return whether a module is more than a function, which Hugging Face wraps in modules."""
    return bool(module.state_dict()) or not vars(module).keys() <= vars(nn.Module()).keys()
