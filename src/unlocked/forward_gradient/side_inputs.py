"""Side inputs are the keyword arguments of a batch, such as masks and positions.

Each goes to the blocks and auxiliary nets whose `forward` has a parameter of its name; in an `nn.Sequential`, to the
members. Hooks pass them, so that the estimator only sees modules of one tensor.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from torch import Tensor, nn

from unlocked._utils.signatures import read_signature
from unlocked._utils.torch_internals import tree_leaves
from unlocked.errors import SettingError
from unlocked.forward_gradient.parts import ModelPart
from unlocked.vision.predsim import Predsim

Side = dict[str, Any]
ANY = "**"  # stands for all names, which a `forward` with `**kwargs` takes


def separate_inputs(first: nn.Module, inputs: Tensor | None, side: Side) -> tuple[Tensor, Side]:
    """Return the input of the `first` block, which models of Hugging Face also take by name, and the side inputs."""
    side = {name: value for name, value in side.items() if value is not None}
    if inputs is None:
        names = (module.main_input_name for module in first.modules() if hasattr(module, "main_input_name"))
        inputs = side.pop(next(names, "inputs"), None)
    if not isinstance(inputs, Tensor):
        right = "must be one tensor, samples first; pass masks and other side inputs by name"
        raise SettingError("inputs", type(inputs).__name__, right)
    return inputs, side


def check_no_gradient(inputs: Tensor, side: Side) -> None:
    """Raise `SettingError` if a part of the batch expects a gradient."""
    for name, value in {"inputs": inputs, **side}.items():
        if any(isinstance(leaf, Tensor) and leaf.requires_grad for leaf in tree_leaves(value)):
            right = "would get no gradient: make what is to learn a part of the first block, or detach it"
            raise SettingError(f"{name}.requires_grad", True, right)


def list_names(modules: Iterable[nn.Module | None]) -> set[str]:
    """Return the names of the side inputs that these modules take."""
    return {name for names in _find_receivers(modules).values() for name in names}


def check_names(side: Side, accepted: Collection[str]) -> None:
    """Raise `SettingError` for a side input that no module takes."""
    for name in side:
        if name not in accepted and ANY not in accepted:
            right = f"is no parameter of a block's forward; they take {', '.join(sorted(accepted)) or 'none'}"
            raise SettingError("side input", name, right)


def check_masks(side: Side, blocks: nn.Module) -> None:
    """Raise `SettingError` for a padding mask that does not reach the blocks' attention."""
    if not (masks := side.keys() & {"attention_mask", "src_key_padding_mask"}):
        return
    taken = list_names([blocks])
    if ANY in taken or any(name in masks or "pad" in name for name in taken & side.keys()):
        return
    own = [block for block in blocks.children() if not (isinstance(block, ModelPart) and block.index)]
    if any(isinstance(layer, nn.MultiheadAttention) for block in own for layer in block.modules()):
        right = "does not reach the blocks, which would attend to the padding: they take"
        raise SettingError("side input", min(masks), f"{right} {', '.join(sorted(taken)) or 'none'}")


@contextmanager
def passing_side_inputs(side: Side, modules: Iterable[nn.Module | None]) -> Iterator[None]:
    """Add the side inputs to every call of these modules inside this context."""
    with ExitStack() as stack:
        for module, names in _find_receivers(modules if side else ()).items():
            if taken := {name: value for name, value in side.items() if name in names or ANY in names}:
                stack.enter_context(
                    module.register_forward_pre_hook(partial(_add_side_inputs, taken), with_kwargs=True)
                )
        yield


def _add_side_inputs(
    side: Side, _: nn.Module, arguments: tuple[Any, ...], named: Mapping[str, Any]
) -> tuple[Any, Side]:
    return arguments, {**side, **named}


def _find_receivers(modules: Iterable[nn.Module | None]) -> dict[nn.Module, list[str]]:
    """Return the modules that take side inputs, with their names."""
    receivers = {}
    for module in modules:
        if module is None or (isinstance(module, ModelPart) and module.index):  # the first part hands them on
            continue
        forward = module.shared.model.forward if isinstance(module, ModelPart) else module.forward
        parameters = [*read_signature(forward).parameters.values()][1:]
        if names := [ANY if parameter.kind is parameter.VAR_KEYWORD else parameter.name for parameter in parameters]:
            receivers[module] = names
        elif isinstance(module, (nn.Sequential, nn.ModuleList, Predsim)):
            receivers |= _find_receivers(module.children())
    return receivers
