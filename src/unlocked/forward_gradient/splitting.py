"""`split` cuts a model into blocks and a classifier."""

from collections import OrderedDict
from collections.abc import Sequence
from itertools import pairwise

from torch import nn

from unlocked._utils.torch_internals import get_slots, list_hooks
from unlocked.errors import SettingError, choose
from unlocked.forward_gradient import hugging_face, tracing
from unlocked.forward_gradient.parts import Origin
from unlocked.forward_gradient.passes import is_hugging_face

RESNET = ("conv1", "bn1", "relu", "maxpool", "layer1", "layer2", "layer3", "layer4", "avgpool", "fc")


def split(model: nn.Module, at: Sequence[int | str] | int | str | None = None) -> tuple[nn.ModuleList, nn.Module]:
    """Cut a model into blocks and a classifier.

    The parts share the parameters of the model. Run one after the other, they compute the same as the model.

    Models of Hugging Face, also inside peft or a module of your own, are cut between their layers. The first block has
    the embedding, and the classifier all that follows the last cut; it returns the logits.

    Of other models, the `forward` of the modules that contain a cut is recorded with torch.fx:

    - Followed: conditions and loops on shapes, values and `isinstance`; `self.training` and other plain attributes as
      they are now; random numbers of torch, `random.random()` and `np.random.rand()`; `no_grad`, autocast, checkpoints
      around modules; further arguments, which are the side inputs of the first block.
    - Across cuts: sizes, and masks or other tensors without a gradient. A block that reads them must run after those
      before it, on the same batch.
    - Refused: `forward` sets an attribute, draws from other functions of `random` or `np.random`, or uses NumPy on
      activations.

    Args:
        model: Any model of which one tensor with a gradient enters each block; sizes and masks may pass beside it.
        at: The K modules before which to cut, in order, given by name, e.g. `layer3.1`. In an `nn.Sequential` and in
            torchvision's ResNets also by position, in Hugging Face's models by the number of the layer. A single cut
            needs no list. None: after every layer of a model of Hugging Face.

    Returns:
        The K blocks, and the classifier, which is everything from the last cut on.

    Raises:
        SettingError: If the model cannot be cut, or if the cuts are unknown, not in order, or at the start.
    """
    at = [at] if isinstance(at, (int, str)) else at
    *blocks, classifier = parts = hugging_face.cut(model, at) if is_hugging_face(model) else _cut(model, at or ())
    names = {parameter: name for name, parameter in model.named_parameters()}
    for index, part in enumerate(parts):
        part.origin = Origin(index, len(blocks), {names[parameter]: parameter for parameter in part.parameters()})
    return nn.ModuleList(blocks), classifier


def _cut(model: nn.Module, at: Sequence[int | str]) -> list[nn.Module]:
    """Return the blocks and the classifier: runs of modules if the model is a chain, else stretches of its trace."""
    units = _list_units(model)
    names = list(units)
    cut_points = dict.fromkeys(point for name in units for point in (name.partition(".")[0], name))
    cuts = [names[place] if isinstance(place, int) and 0 <= place < len(names) else str(place) for place in at]
    is_inside = {*cuts} & {name for name, _ in model.named_modules()} - {*cut_points}  # a cut inside a unit
    if not units or is_inside or not _is_chain(model):
        return tracing.cut(model, cuts)
    starts = [0]
    for place in cuts:
        name = choose("at", place, cut_points)
        starts.append(next(k for k, unit in enumerate(names) if unit == name or unit.startswith(f"{name}.")))
    if len(starts) < 2 or any(a >= b for a, b in pairwise(starts)):
        raise SettingError("at", list(at), "must name at least one cut, in the order of the modules, none at the start")
    parts = [names[a:b] for a, b in pairwise([*starts, len(names)])]
    return [nn.Sequential(OrderedDict((name.replace(".", "_"), units[name]) for name in part)) for part in parts]


def _list_units(model: nn.Module) -> dict[str, nn.Module]:
    """Return the modules of an `nn.Sequential` or a ResNet in order, keyed by name; nothing for other models.

    A module that occurs several times is returned several times.
    """
    children = _list_children(model)
    if isinstance(model, nn.Sequential):
        return children
    stages = [child for name, child in children.items() if name.startswith("layer")]
    if tuple(children) != RESNET or not all(_is_plain(stage, nn.Sequential.forward) for stage in stages):
        return {}
    units: dict[str, nn.Module] = {}
    for name, child in children.items():
        units |= (
            {f"{name}.{k}": unit for k, unit in _list_children(child).items()} if child in stages else {name: child}
        )
    return {**units, "avgpool": nn.Sequential(units["avgpool"], nn.Flatten()), "fc": units["fc"]}


def _list_children(module: nn.Module) -> dict[str, nn.Module]:
    return {name: child for name, child in get_slots(module, "modules").items() if child is not None}


def _is_plain(module: nn.Module, forward: object) -> bool:
    """Return whether calling the module runs this `forward`, and no hooks."""
    has_hooks = list_hooks(module, "forward", "forward_pre")
    return getattr(module.forward, "__func__", None) is forward and not has_hooks


def _is_chain(model: nn.Module) -> bool:
    """Return whether a model does nothing but call the modules of `_list_units` in order."""
    defining_modules = {getattr(getattr(model, name, None), "__module__", "") for name in ("forward", "_forward_impl")}
    if _is_plain(
        model, type(model).forward if defining_modules == {"torchvision.models.resnet"} else nn.Sequential.forward
    ):
        return True
    return tracing.calls_in_order(model, list(_list_children(model)), flattens=not isinstance(model, nn.Sequential))
