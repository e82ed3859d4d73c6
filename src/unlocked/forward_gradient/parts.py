"""What the parts that `split` returns have in common."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

from torch import Tensor, nn

from unlocked._utils.torch_internals import get_slots
from unlocked.errors import SettingError


@dataclass
class Origin:
    """Where a part was in its model. `split` leaves it as the part's attribute `origin`.

    Attributes:
        index: The number of the part, from 0.
        blocks: The number of the model's blocks, which is the index of its classifier.
        parameters: Those of the part, by their first name in the model.
    """

    index: int
    blocks: int
    parameters: dict[str, nn.Parameter]


def list_origins(modules: Iterable[nn.Module | None]) -> list[Origin]:
    """Return the origins of the outermost parts in these modules, in order."""
    origins = []
    for module in modules:
        if isinstance(origin := getattr(module, "origin", None), Origin):
            origins.append(origin)
        elif module is not None:
            origins += list_origins(module.children())
    return origins


class SharedForward:
    """A model whose `forward` is divided among parts.

    Attributes:
        opened: The model, and its modules that contain a cut.
        handed: What a part needs of the current batch beside its input, such as masks, keyed by its index. The part
            before it puts it there, or the `Stage` that receives it from that part.
    """

    def __init__(self, model: nn.Module, opened: list[nn.Module]) -> None:
        self.model = model
        self.opened = opened
        self.handed: dict[int, Any] = {}

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "handed": {}}


class ModelPart(nn.Module):
    """The piece of a model's `forward` between two cuts. Its modules keep their names, prefixed by `model.`.

    The first part takes the arguments of the model, the others one tensor.
    """

    def __init__(self, shared: SharedForward, index: int) -> None:
        super().__init__()
        self.shared = shared
        self.index = index
        self.training = shared.model.training

    def train(self, mode: bool = True) -> Self:
        """Set the mode of this part's modules, and the `self.training` that the model's own `forward` reads."""
        for module in self.shared.opened:
            module.training = mode
        super().train(mode)
        return self

    def _adopt(self, source: Any, name: str) -> None:
        """Register what `source` has under this dotted name, under the same name."""
        *steps, last = name.split(".")
        holder: nn.Module = self
        for step in steps:
            source = getattr(source, step)
            if step not in get_slots(holder, "modules"):
                holder.add_module(step, nn.Module())
            holder = holder.get_submodule(step)
            if holder is source:
                return
        value = getattr(source, last)
        if isinstance(value, (nn.Module, nn.Parameter)):
            setattr(holder, last, value)
        elif isinstance(value, Tensor):
            holder.register_buffer(last, value)

    def _out_of_turn(self) -> SettingError:
        return SettingError("block", self.index, "reads sizes or masks of the blocks before it: run those first")
