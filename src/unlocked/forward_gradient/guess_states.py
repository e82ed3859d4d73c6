"""What a guess remembers from step to step."""

import copy
from typing import Any

from torch import nn


class GuessStates(nn.Module):
    """A dictionary for each block, which is part of the net's `state_dict`."""

    def __init__(self, blocks: int) -> None:
        super().__init__()
        self.states: list[dict[Any, Any]] = [{} for _ in range(blocks)]

    def get_extra_state(self) -> list[dict[Any, Any]]:
        return self.states

    def set_extra_state(self, state: list[dict[Any, Any]]) -> None:
        self.states = copy.deepcopy(state)
