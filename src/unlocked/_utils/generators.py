"""The global random generators of torch on any device, of NumPy and of Python."""

import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import Tensor


class TorchGenerators:
    """torch's generators of the CPU and of some other devices."""

    def __init__(self, devices: Iterable[torch.device | str] = ()) -> None:
        self._devices = [
            device for device in dict.fromkeys(map(torch.device, devices)) if device.type not in ("cpu", "meta")
        ]

    def get_state(self) -> list[Tensor]:
        return [torch.get_rng_state(), *(getattr(torch, device.type).get_rng_state(device) for device in self._devices)]

    def set_state(self, states: Sequence[Tensor]) -> None:
        """Set the states. Those of devices that only one side has are left out, as after a move to another machine."""
        torch.set_rng_state(states[0])
        for device, state in zip(self._devices, states[1:], strict=False):
            getattr(torch, device.type).set_rng_state(state, device)

    def has_drawn_since(self, states: Sequence[Any]) -> bool:
        pairs = zip(self.get_state(), states, strict=True)
        return not all(torch.equal(now, then) if isinstance(now, Tensor) else now == then for now, then in pairs)

    def seed(self, seed: int) -> None:
        """Seed these generators; `torch.manual_seed` would also seed those of all other GPUs."""
        torch.default_generator.manual_seed(seed)
        for device in self._devices:
            module = getattr(torch, device.type)
            if generators := getattr(module, "default_generators", None):
                generators[device.index or 0].manual_seed(seed)
            else:
                (getattr(module, "manual_seed", None) or module.manual_seed_all)(seed)

    @contextmanager
    def forked(self) -> Iterator[None]:
        """Undo all draws inside this context."""
        states = self.get_state()
        try:
            yield
        finally:
            self.set_state(states)


class GlobalGenerators(TorchGenerators):
    """The global generators of torch, Python and NumPy, from which users' code may draw. States are plain data."""

    def get_state(self) -> list[Any]:
        kind, keys, *rest = np.random.get_state()  # noqa: NPY002 - the global one is meant
        return [random.getstate(), (kind, np.asarray(keys).tolist(), *rest), *super().get_state()]

    def set_state(self, states: Sequence[Any]) -> None:
        random.setstate(states[0])
        np.random.set_state(states[1])  # noqa: NPY002
        super().set_state(states[2:])

    def seed(self, seed: int) -> None:
        random.seed(seed)
        np.random.seed(seed % 2**32)  # noqa: NPY002
        super().seed(seed)
