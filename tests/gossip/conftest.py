"""Fixtures of the gossip tests: trainings without the training loop, a process group, and float64."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
import torch

from unlocked.gossip.distributed import async_gossip  # must be imported before a process group exists
from unlocked.gossip.workers import Streams
from unlocked.training.runner import build_training


@pytest.fixture(scope="session")
def train_of(data_of: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that loads the data of a run and builds its training."""
    return lambda run: build_training(run, data_of(run))


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Initialise a process group of this process alone, as with `RANK=0 WORLD_SIZE=1`."""
    store = tmp_path_factory.mktemp("group") / "store"
    async_gossip.dist.init_process_group("gloo", init_method=f"file://{store}", rank=0, world_size=1)
    yield
    async_gossip.dist.destroy_process_group()


@pytest.fixture
def double(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Use float64 for all parameters and images, so that rounding errors are far smaller than any real difference."""
    single = Streams.batches

    def batches(self: Streams, *arguments: Any) -> tuple[torch.Tensor, torch.Tensor]:
        images, labels = single(self, *arguments)
        return images.double(), labels

    monkeypatch.setattr(Streams, "batches", batches)
    torch.set_default_dtype(torch.float64)
    yield
    torch.set_default_dtype(torch.float32)
