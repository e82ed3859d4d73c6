"""Makes modules compute the same in every forward pass, since forward mode runs them several times per estimate."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any

import torch
from torch import Tensor, nn
from torch.backends import cudnn, mha
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.modules.dropout import _DropoutNd

from unlocked._utils.generators import TorchGenerators
from unlocked.errors import SettingError, format_one_line
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import cast_for, copy_if_modified, frozen_statistics, run_module


@contextmanager
def forward_mode_context(
    blocks: Sequence[nn.Module], auxiliaries: Sequence[nn.Module], inputs: Tensor, labels: Any, method: Method
) -> Iterator[None]:
    """Make a net differentiable by forward passes on this batch, inside this context.

    Dropout uses the same mask in every pass. For the net's loss, all modules first run once in the order of the mode
    `projection`, so that all modes draw the same masks from the same seed. In forward mode, attention uses the only
    kernel that has forward-mode derivatives. A net with recurrent layers runs without cuDNN, which has none for them,
    moves their weights in memory, and draws their dropout masks from a state of its own.

    Raises:
        SettingError: If torch cannot differentiate the net in forward mode.
    """
    is_jvp = method.mode == "forward_mode"
    rehearse = method.of_target.loss == "net"
    had_fastpath = mha.get_fastpath_enabled()
    had_cudnn = cudnn.enabled
    mha.set_fastpath_enabled(False)
    if any(isinstance(layer, nn.RNNBase) for module in (*blocks, *auxiliaries) for layer in module.modules()):
        cudnn.enabled = False
    try:
        kernels = sdpa_kernel(SDPBackend.MATH) if is_jvp else nullcontext()
        with kernels, replay_random_draws([*blocks, *auxiliaries], inputs.device):
            if rehearse and any(map(_has_random_layers, [*[*blocks][1:], *auxiliaries])):  # block 0 runs first anyway
                _rehearse(blocks, auxiliaries, inputs, labels)
            yield
    except RuntimeError as error:  # includes NotImplementedError
        if is_jvp and any(words in str(error) for words in ("forward AD", "vmap", "functorch", "transform")):
            right = f"cannot follow this net ({format_one_line(error)[:150]}); take mode = projection"
            raise SettingError("mode", "forward_mode", right) from error
        raise
    finally:
        mha.set_fastpath_enabled(had_fastpath)
        cudnn.enabled = had_cudnn


@contextmanager
def replay_random_draws(modules: Sequence[nn.Module], device: torch.device) -> Iterator[None]:
    """Make every module draw the same random numbers each time it runs inside this context.

    All other random numbers are drawn as if each module had run only once.
    """
    generators = TorchGenerators([device])
    first_states: dict[nn.Module, list[Tensor]] = {}
    outer_states: list[list[Tensor] | None] = []

    def rewind(module: nn.Module, _: Any) -> None:
        state = generators.get_state()
        outer_states.append(state if module in first_states else None)
        generators.set_state(first_states.setdefault(module, state))

    def restore(*_: Any) -> None:
        if (states := outer_states.pop()) is not None:
            generators.set_state(states)

    handles = [module.register_forward_pre_hook(rewind) for module in dict.fromkeys(modules)]
    handles += [module.register_forward_hook(restore) for module in dict.fromkeys(modules)]
    try:
        yield
    finally:
        for handle in handles:
            handle.remove()


def _has_random_layers(module: nn.Module) -> bool:
    """Return whether the module contains one of torch's random layers, such as dropout, in training mode."""
    return any(
        layer.training and (isinstance(layer, (_DropoutNd, nn.RReLU)) or getattr(layer, "dropout", 0))
        for layer in module.modules()
    )


def _rehearse(blocks: Sequence[nn.Module], auxiliaries: Sequence[nn.Module], inputs: Tensor, labels: Any) -> None:
    with torch.no_grad(), frozen_statistics(*blocks, *auxiliaries):
        outputs = []
        for block in blocks:
            inputs = run_module(block, copy_if_modified(block, inputs))
            outputs.append(inputs)
        for auxiliary, features in reversed([*zip(auxiliaries, outputs, strict=True)]):
            auxiliary(copy_if_modified(auxiliary, cast_for(auxiliary, features, labels)[0]))
