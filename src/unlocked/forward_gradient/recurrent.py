"""LSTM and GRU in elementary operations, because torch's fused kernels have no forward-mode derivatives.

The arguments are those of the functions that they replace, such as `torch.lstm_cell` and `torch.lstm`.
"""

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn.functional import linear

type State = Sequence[Tensor]  # (hidden, cell) of an LSTM, (hidden,) of a GRU


def lstm_cell(
    inputs: Tensor, state: State, w_ih: Tensor, w_hh: Tensor, b_ih: Tensor | None = None, b_hh: Tensor | None = None
) -> State:
    hidden, cell = state
    admit, forget, candidate, emit = (linear(inputs, w_ih, b_ih) + linear(hidden, w_hh, b_hh)).chunk(4, -1)
    cell = forget.sigmoid() * cell + admit.sigmoid() * candidate.tanh()
    return emit.sigmoid() * cell.tanh(), cell


def gru_cell(
    inputs: Tensor, hidden: Tensor, w_ih: Tensor, w_hh: Tensor, b_ih: Tensor | None = None, b_hh: Tensor | None = None
) -> Tensor:
    input_reset, input_update, input_new = linear(inputs, w_ih, b_ih).chunk(3, -1)
    hidden_reset, hidden_update, hidden_new = linear(hidden, w_hh, b_hh).chunk(3, -1)
    new = (input_new + (input_reset + hidden_reset).sigmoid() * hidden_new).tanh()
    return new + (input_update + hidden_update).sigmoid() * (hidden - new)


def step_lstm(inputs: Tensor, state: State, weights: Sequence[Tensor]) -> State:
    if len(weights) % 2 == 0:
        return lstm_cell(inputs, state, *weights)
    hidden, cell = lstm_cell(inputs, state, *weights[:-1])
    return linear(hidden, weights[-1]), cell  # with `proj_size`


def step_gru(inputs: Tensor, state: State, weights: Sequence[Tensor]) -> State:
    return [gru_cell(inputs, state[0], *weights)]


def run_layers(step: Callable[..., State], inputs: Tensor, *arguments: Any) -> tuple[Tensor, ...]:
    """Return the outputs of a stack of recurrent layers, and its final state. The inputs may be packed."""
    if is_packed := not isinstance(arguments[2], bool):
        batch_sizes, initial, weights, _, layers, dropout, training, bidirectional = arguments
        sizes = batch_sizes.tolist()
    else:
        initial, weights, _, layers, dropout, training, bidirectional, batch_first = arguments
        inputs = inputs.transpose(0, 1) if batch_first else inputs
        sizes = [inputs.shape[1]] * len(inputs)
    features = inputs.flatten(0, -2)
    states = [*zip(*([initial] if isinstance(initial, Tensor) else initial), strict=True)]
    count = len(weights) // len(states)
    final: list[State] = []  # by layer and direction
    for layer in range(layers):
        steps = torch.dropout(features, dropout, training and layer > 0).split(sizes)
        directions = []
        for order in (1, -1) if bidirectional else (1,):
            k = len(final)
            outputs, state = _run_steps(step, steps[::order], states[k], weights[k * count : (k + 1) * count])
            directions.append(torch.cat(outputs[::order]))
            final.append(state)
        features = torch.cat(directions, -1)
    if not is_packed:
        features = features.unflatten(0, inputs.shape[:2])
        features = features.transpose(0, 1) if batch_first else features
    return features, *map(torch.stack, zip(*final, strict=True))


def _run_steps(
    step: Callable[..., State], steps: Sequence[Tensor], state: State, weights: Sequence[Tensor]
) -> tuple[list[Tensor], State]:
    """Return the outputs of each step and the final state. Sequences that a step leaves out keep their state."""
    outputs = []
    for inputs in steps:
        updated = step(inputs, [part[: len(inputs)] for part in state], weights)
        state = [torch.cat([new, old[len(inputs) :]]) for new, old in zip(updated, state, strict=True)]
        outputs.append(updated[0])
    return outputs, state
