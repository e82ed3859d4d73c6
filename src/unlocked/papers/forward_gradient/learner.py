"""What a training computes on a batch: a step of SGD with the estimate, or the measures of that estimate.

Batch, noise and learning rate come from outside, so the same functions can be compiled and replayed.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from unlocked import optim
from unlocked.compilation import Compiled, FastPath, Replay, substituted
from unlocked.forward_gradient.estimator import Estimate
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.measures import Measured
from unlocked.forward_gradient.passes import Tensors
from unlocked.papers.forward_gradient import network
from unlocked.papers.forward_gradient.network import Net
from unlocked.papers.forward_gradient.settings import ForwardRun
from unlocked.vision.module_state import copy_module

REPORTED = ("losses", "correct", "probe_losses", "probe_correct", "cosines")  # what a training reads of an estimate


class Learner:
    """Trains a net with a run's method. `buffers` is SGD's momentum, for the parameters that have been updated."""

    def __init__(self, net: Net, run: ForwardRun) -> None:
        self.net = net
        self.run = run
        self.parameters = dict(net.named_parameters())
        self.buffers: Tensors = {}
        first_names = {parameter: name for name, parameter in self.parameters.items()}
        everywhere = net.named_parameters(remove_duplicate=False)
        self._shared = {name: first_names[parameter] for name, parameter in everywhere if name not in self.parameters}
        self._measured_net = None if network.has_users_code(run) else _with_own_redrawn_nets(net, run)

    def learn_(self, images: Tensor, labels: Tensor, noise: Draw, lr: float) -> Estimate:
        """Update the parameters that have an estimate `g`: `m <- momentum m + g + decay theta`, `theta -= lr m`."""
        return self._update_(self.parameters, self.buffers, images, labels, noise, lr)

    def _estimate(self, images: Tensor, labels: Tensor, noise: Draw, update_statistics: bool) -> Estimate:
        runtime = self.run.runtime
        options: dict[str, Any] = {"precision": runtime.precision, "cosines": bool(runtime.log_every)}
        return network.estimate_gradients(
            self.net, self.run, images, labels, noise, update_statistics=update_statistics, **options
        )

    def _update_(
        self, parameters: Tensors, buffers: Tensors, images: Tensor, labels: Tensor, noise: Draw, lr: float | Tensor
    ) -> Estimate:
        estimate = self._estimate(images, labels, noise, update_statistics=True)
        gradients = estimate.gradients
        for name, first in self._shared.items():
            if name in gradients:
                gradients[first] = gradients.get(first, 0) + gradients[name]
        # parameters without a gradient are not updated at all, not even by weight decay or momentum
        stepped = {name: parameter for name, parameter in parameters.items() if name in gradients}
        optim.step_(stepped, gradients, buffers, lr, self.run.optim.momentum, self.run.optim.weight_decay)
        return estimate

    def measure(self, images: Tensor, labels: Tensor, *names: str | int) -> Measured:
        """Compare target, guess, estimate and true gradient, with a guess seeded by `names`. Changes nothing."""
        net = self._measured_net or copy_module(self.net)
        network.redraw_(net, self.run, *names)
        return self._compare(net, images, labels, network.make_noise(self.run, *names))

    def _compare(self, net: Net, images: Tensor, labels: Tensor, noise: Draw) -> Measured:
        return network.estimate_gradients(net, self.run, images, labels, noise, measure=True).measured

    def restore(self, buffers: Mapping[str, Tensor]) -> None:
        """Take SGD's momentum from a checkpoint, before the first step."""
        self.buffers = {name: buffer.to(self.run.runtime.device) for name, buffer in buffers.items()}


def _with_own_redrawn_nets(net: Net, run: ForwardRun) -> Net:
    """Return a net that shares all layers with `net`, except for those that the run's guess draws anew."""
    if not run.method.of_guess.redrawn:
        return net
    if net.guess_auxiliaries is not None:
        return Net(net.blocks, net.auxiliaries, copy.deepcopy(net.guess_auxiliaries))
    return Net(net.blocks, nn.ModuleList([*copy.deepcopy(net.auxiliaries[:-1]), net.auxiliaries[-1]]))


class CompiledLearner(Learner):
    """A learner whose step is compiled and replayed. Its measures are only replayed: they are too rare to compile."""

    def __init__(self, net: Net, run: ForwardRun, path: FastPath) -> None:
        super().__init__(net, run)
        self._tensors = net.state_dict()
        self._compiled = Compiled(self._step_, path)
        self._replay_step = Replay(self._call_compiled, lambda _: (self._tensors, self.buffers), path)
        self._replay_measures = Replay(self._compare_drawn, lambda _: (), path)
        self._rehearsed: Estimate | None = None
        self._step_noise: list[tuple[Any, ...]] = []  # the arguments of each draw
        self._measure_noise: list[tuple[Any, ...]] | None = None

    def learn_(self, images: Tensor, labels: Tensor, noise: Draw, lr: float) -> Estimate:
        if self._rehearsed is None:
            rehearsed = self._estimate(images, labels, _note_draws(self._step_noise), update_statistics=False)
            self._create_buffers(rehearsed.gradients)
            self._rehearsed = replace(rehearsed, gradients={}, coefficients={})
        drawn = [noise(*arguments) for arguments in self._step_noise]
        return replace(self._rehearsed, **self._replay_step(images, labels, images.new_full((), lr), *drawn))

    def _create_buffers(self, gradients: Tensors) -> None:
        """Give each parameter with a gradient a buffer of its own layout, which is zero unless it was restored."""
        restored = self.buffers
        self.buffers = {name: torch.zeros_like(p.detach()) for name, p in self.parameters.items() if name in gradients}
        for name, buffer in restored.items():
            self.buffers[name].copy_(buffer)

    def _call_compiled(self, _: int, *inputs: Tensor) -> dict[str, Any]:
        return dict(self._compiled(self._tensors, self.buffers, *inputs))

    def _step_(
        self, tensors: Tensors, buffers: Tensors, images: Tensor, labels: Tensor, lr: Tensor, *drawn: Tensor
    ) -> dict[str, Any]:
        with substituted(self.net, tensors):
            estimate = self._update_(tensors, buffers, images, labels, _hand_out(drawn), lr)
        return {name: value for name in REPORTED if (value := getattr(estimate, name)) is not None}

    def _compare(self, net: Net, images: Tensor, labels: Tensor, noise: Draw) -> Measured:
        if self._rehearsed is None:  # the step is recorded first: its rehearsals would not fit beside this larger graph
            return super()._compare(net, images, labels, noise)
        if self._measure_noise is None:
            self._measure_noise = []
            super()._compare(net, images, labels, _note_draws(self._measure_noise))
        return dict(self._replay_measures(images, labels, *(noise(*arguments) for arguments in self._measure_noise)))

    def _compare_drawn(self, _: int, images: Tensor, labels: Tensor, *drawn: Tensor) -> Measured:
        net = self._measured_net
        assert net
        with substituted(net, net.state_dict()):  # autograd may tie the parameters themselves to another stream
            return super()._compare(net, images, labels, _hand_out(drawn))


def _note_draws(calls: list[tuple[Any, ...]]) -> Draw:
    """Return a source of zeros in place of noise, which adds the arguments of each draw to `calls`."""

    def draw(shape: Sequence[int], dtype: torch.dtype, device: torch.device) -> Tensor:
        calls.append((shape, dtype, device))
        return torch.zeros(shape, dtype=dtype, device=device)

    return draw


def _hand_out(drawn: Sequence[Tensor]) -> Callable[..., Tensor]:
    """Return a source of noise that gives these tensors, one for each draw."""
    remaining = iter(drawn)
    return lambda *_: next(remaining)
