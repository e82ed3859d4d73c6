"""Makes all passes of one estimate compute the same function. Forward mode and finite differences take several.

Every pass of a block, or of an auxiliary net with its loss, starts where the first one did: from the same states of the
global generators, and from copies of whatever its layers change as they run. Only the first pass leaves a trace. What
they change is found out on the first batch, where a net is refused if two such passes still differ.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn
from torch.backends import cudnn, mha
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.parameter import is_lazy

from unlocked._utils.generators import GlobalGenerators
from unlocked.errors import SettingError, format_one_line
from unlocked.forward_gradient import layer_state, passes
from unlocked.forward_gradient.finite_differences import check_step
from unlocked.forward_gradient.jvp_rules import NoGradientHooks
from unlocked.forward_gradient.layer_state import Holder, Slot
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.projection import differ

type Part = tuple[str, int]  # `blocks`, `auxiliaries` or `guess_auxiliaries`, and an index in them
type Irregular = dict[Part, list[tuple[int, str]]]  # the parts that draw or change something, with what they change
COMPARED = 2**16  # entries of a part's outputs that two passes are compared on
INSPECTED: WeakKeyDictionary[nn.Module, dict[Any, Irregular]] = WeakKeyDictionary()  # by first block, then by case


class _Start(NamedTuple):
    """The state before the first pass of a part."""

    generators: list[Any]
    values: list[Any]  # of its slots


@dataclass
class RepeatedPasses:
    """A net and a batch. Until `repeating` is entered, its parts run as they are."""

    blocks: Sequence[nn.Module]
    auxiliaries: Sequence[nn.Module]
    inputs: Tensor
    labels: Any
    loss: passes.Loss
    method: Method
    guess_auxiliaries: Sequence[nn.Module] | None = None
    offset: int = 0  # blocks before these, in other processes
    has_last_block: bool = True  # whether none follow there

    def __post_init__(self) -> None:
        self._generators: GlobalGenerators | None = None
        self._starts: dict[Part, _Start] = {}
        self._slots: dict[Part, list[Slot]] = {}
        self._kept: dict[tuple[int, str], tuple[Slot, Any]] = {}  # the values that copies stand in for

    def list_modules(self) -> list[nn.Module]:
        return [*self.blocks, *self.auxiliaries, *(self.guess_auxiliaries or ())]

    @contextmanager
    def repeating(self, *, looks_ahead: bool = False, starts_moved: bool = False) -> Iterator[None]:
        """Make the net differentiable by forward passes inside this context.

        Args:
            looks_ahead: Whether derivatives reach parts that have not run yet. If one of them draws or changes
                something, all first run in the order of the mode `projection`, so that all modes draw the same masks.
                On the first batch they do so anyway, or layers would fill their caches inside a derivative.
            starts_moved: Whether even the first pass has moved weights. If it changes something, a plain one precedes.

        Raises:
            SettingError: If the passes would differ, or the mode cannot differentiate the net.
        """
        is_jvp = self.method.mode == "forward_mode"
        modules = self.list_modules()
        layers = [layer for module in modules for layer in module.modules()]
        if not is_jvp:
            check_step(self.method, self.blocks)
        self._generators = GlobalGenerators([self.inputs.device])
        try:
            with _plain_kernels(layers, is_jvp):
                inspected = INSPECTED.setdefault(self.blocks[0], {})
                if is_new := (case := self._describe_case(layers)) not in inspected:
                    inspected[case] = self._inspect_net()
                irregular = inspected[case]
                for part, changed in irregular.items():
                    holders = self._list_holders(part) if changed else []
                    self._slots[part] = [(holders[index], name) for index, name in changed]
                is_order_open = is_new or irregular.keys() - {("blocks", 0)}  # block 0 runs first anyway
                if (looks_ahead and is_order_open) or (starts_moved and any(irregular.values())):
                    with torch.no_grad(), passes.frozen_statistics(*modules):
                        self._rehearse(irregular)
                yield
        except RuntimeError as error:  # includes NotImplementedError
            if is_jvp and any(words in str(error) for words in ("forward AD", "vmap", "functorch", "transform")):
                right = f"cannot follow this net ({format_one_line(error)[:150]}); take mode = projection"
                raise SettingError("mode", "forward_mode", right) from error
            raise
        finally:
            self._put_back([slot for slot, _ in self._kept.values()])

    @contextmanager
    def running(self, kind: str, index: int) -> Iterator[None]:
        """Enclose one pass of a part. Random numbers outside of such passes are drawn as if each part ran once."""
        if self._generators is None:
            yield
            return
        slots = self._slots.get(part := (kind, index), [])
        if (start := self._starts.get(part)) is None:
            self._put_back(slots)
            values = layer_state.copy_values(layer_state.read_slots(slots))
            self._starts[part] = _Start(self._generators.get_state(), values)
            yield
            return
        for (holder, name), value in zip(slots, layer_state.read_slots(slots), strict=True):
            self._kept.setdefault((id(holder), name), ((holder, name), value))
        layer_state.fill_slots(slots, layer_state.copy_values(start.values))
        with self._generators.forked():
            self._generators.set_state(start.generators)
            yield

    def run_block(self, index: int, features: Tensor) -> Tensor:
        """Return the outputs of a block, which may change `features` in place."""
        with self.running("blocks", index):
            return passes.run_module(self.blocks[index], features)

    def compute_loss(self, index: int, features: Tensor) -> Tensor:
        """Return the loss () of an auxiliary net, which is 0 for a batch without labels."""
        with self.running("auxiliaries", index):
            return passes.zero_if_empty(*self._run(("auxiliaries", index), features))

    def _put_back(self, slots: Sequence[Slot]) -> None:
        """Replace the copies in these slots by what the first passes left there."""
        for holder, name in slots:
            if kept := self._kept.pop((id(holder), name), None):
                layer_state.fill_slots([kept[0]], [kept[1]])

    def _get_module(self, part: Part) -> nn.Module:
        return getattr(self, part[0])[part[1]]

    def _list_holders(self, part: Part) -> list[Holder]:
        has_loss = part[0] != "blocks" and isinstance(self.loss, nn.Module)
        return layer_state.list_holders(self._get_module(part), *[self.loss] if has_loss else [])

    def _list_heads(self, index: int) -> list[Part]:
        """Return the parts that compute a loss from the outputs of a block."""
        if isinstance(self.auxiliaries[index], passes.Absent):
            return []
        is_guessing = self.guess_auxiliaries is not None and index < len(self.blocks) - 1
        return [("auxiliaries", index), *[("guess_auxiliaries", index)] * is_guessing]

    def _run(self, part: Part, features: Tensor) -> tuple[Tensor, ...]:
        """Return the outputs of a block, or the loss and logits of an auxiliary net."""
        module = self._get_module(part)
        if part[0] == "blocks":
            return (passes.run_intact(module, features),)
        return passes.compute_auxiliary_loss(module, features, self.labels, self.loss)

    def _rehearse(self, irregular: Irregular) -> None:
        features = self.inputs
        waiting: list[tuple[Part, Tensor]] = []
        for index in range(len(self.blocks)):
            with self.running("blocks", index):
                [features] = self._run(("blocks", index), features)
            waiting[:0] = [(head, features) for head in self._list_heads(index) if head in irregular]
        for head, features in waiting:
            with self.running(*head):
                self._run(head, features)

    def _describe_case(self, layers: Sequence[nn.Module]) -> tuple[Any, ...]:
        """Return what an inspection depends on. If it changes, as by `eval()`, the net is inspected again."""
        method = self.method
        loss = getattr(self.loss, "__code__", type(self.loss))
        return method.mode, method.space, method.target, loss, *((type(layer), layer.training) for layer in layers)

    def _inspect_net(self) -> Irregular:
        irregular: Irregular = {}
        features = self.inputs
        for index in range(len(self.blocks)):
            features = self._inspect(("blocks", index), features, irregular)
            for head in self._list_heads(index):
                self._inspect(head, features, irregular)
        return irregular

    def _inspect(self, part: Part, features: Tensor, irregular: Irregular) -> Tensor:
        """Note whether a part is `irregular`, and refuse it if it cannot be repeated. Returns its outputs or loss."""
        generators, module = self._generators, self._get_module(part)
        assert generators
        is_repeated = self._is_repeated(part)
        with ExitStack() as stack:
            if not any(map(is_lazy, module.parameters())):  # or all lazy layers would draw the same weights
                stack.enter_context(generators.forked())
            stack.enter_context(passes.frozen_statistics(module))
            stack.enter_context(layer_state.on_copies(self._list_holders(part)))
            stack.enter_context(torch.no_grad())
            with ExitStack() as first_pass:  # which may initialise layers and fill caches
                if is_repeated and self.method.mode == "forward_mode":
                    for context in (torch.enable_grad(), passes.without_activations(), NoGradientHooks(module)):
                        first_pass.enter_context(context)
                self._run(part, features.detach().requires_grad_(passes.is_differentiable(features)))
            before, holders = generators.get_state(), self._list_holders(part)
            with layer_state.on_copies(holders) as changed:
                samples = [_sample(tensor) for tensor in self._run(part, features)]
            if changed or generators.has_drawn_since(before):
                irregular[part] = changed
            generators.set_state(before)
            results = self._run(part, features)
        if is_repeated and any(map(differ, samples, map(_sample, results), strict=True)):
            problem = f"computes something else at every call, and {self.method.mode} calls it several times"
            advice = (
                "draw from the global generators or a layer's own, keep state in buffers, or take mode = projection"
            )
            name = f"block {self.offset + part[1]}" if part[0] == "blocks" else f"auxiliary net {part[1]} with the loss"
            raise SettingError(name, type(module).__name__, f"{problem}: {advice}")
        return results[0]

    def _is_repeated(self, part: Part) -> bool:
        """Return whether a derivative goes through this part."""
        kind, index = part
        loss = self.method.of_target.loss
        if kind == "blocks":
            return self.method.space == "weight" or (loss != "head" and self.offset + index > 0)
        return kind == "auxiliaries" and (loss != "net" or index == len(self.blocks) - 1)


@contextmanager
def _plain_kernels(layers: Sequence[nn.Module], is_jvp: bool) -> Iterator[None]:
    """Choose kernels that compute alike with and without a graph and, if `is_jvp`, have forward-mode derivatives.

    cuDNN has none for recurrent layers, moves their weights in memory, and draws their masks from a state of its own.
    """
    with ExitStack() as stack:
        stack.callback(mha.set_fastpath_enabled, mha.get_fastpath_enabled())
        mha.set_fastpath_enabled(False)
        if any(isinstance(layer, nn.RNNBase) for layer in layers):
            stack.callback(setattr, cudnn, "enabled", cudnn.enabled)
            cudnn.enabled = False
        if is_jvp:
            stack.enter_context(sdpa_kernel(SDPBackend.MATH))
        yield


def _sample(tensor: Tensor) -> Tensor:
    """Return evenly spaced entries, since a second copy of a language model's logits would raise the peak memory."""
    return tensor.flatten()[:: tensor.numel() // COMPARED | 1].clone()
