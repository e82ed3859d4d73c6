"""`ForwardGradient` fills `.grad` of any net with gradient estimates.

`split` cuts a net into the blocks that it needs, and `heads` creates auxiliary nets for them.
"""

import copy
import functools
import operator
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import get_version, without_hooks
from unlocked.errors import SettingError
from unlocked.forward_gradient import guesses, mezo, side_inputs, trainer
from unlocked.forward_gradient.accumulate import attach_gradients
from unlocked.forward_gradient.data_parallel import count_ddp_wrappers, is_in_ddp, watch_wrappers
from unlocked.forward_gradient.estimator import Estimate, Estimation, check_one_per_block, check_probes
from unlocked.forward_gradient.guess_states import GuessStates
from unlocked.forward_gradient.measures import Measures
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import Loss, fill_absent, get_trainable, is_hugging_face, run_module, uncompiled
from unlocked.forward_gradient.repeated_passes import RepeatedPasses
from unlocked.forward_gradient.side_inputs import Side

UNTRAINED_STEPS = 3  # of the blocks, after which auxiliary nets that are to learn must have changed


class ForwardGradient(nn.Module):
    """A net of K blocks whose gradients are estimated by a `Method`.

    The methods are those of [Can Forward Gradient Match Backpropagation?](https://arxiv.org/abs/2306.06968)

    `net(images, labels).backward()` can be used like `loss.backward()` in any other training: it adds to `.grad`, and
    works with DistributedDataParallel, gradient scalers and trainers. Under autocast to bfloat16 the blocks run in
    bfloat16, in the mode `projection`.

    Further keyword arguments of a call are side inputs, such as masks. Each goes to the blocks and auxiliary nets whose
    `forward` has a parameter of its name, also inside an `nn.Sequential`, and to the model that `split` has cut.

    If the auxiliary nets are trained for the target but the guess needs untrained ones (`ntk`, `fixed_ntk`), the guess
    comes from copies of the given auxiliary nets. The nets of a redrawn guess (`ntk`) are re-initialised in every
    `backward`, from torch's global generator, which also draws the noise. If they share parameters with the net, copies
    are re-initialised instead.

    Args:
        blocks: K modules in a chain. Each takes one tensor and returns one tensor.
        auxiliaries: K modules. The k-th computes logits from the output of block k; the last one is the classifier.
            Those that the method does not use may be None. Without a classifier, the last block gives the logits and is
            estimated like the others: `ForwardGradient([model], [None], method)` has no exact gradient.
        method: Target, guess, space and options of the estimator.
        loss: A function of (logits, labels) that returns the mean over the batch.
        noise: A function that draws random guesses, called as `noise(shape, dtype, device)` (see `estimate`). By
            default, noise has the method's distribution.
        probes: Further auxiliary nets, one per block; that of the last block may be left out. They learn from their own
            losses, `last.probe_losses`, without any effect on the other parameters' gradients.

    Attributes:
        last: The latest `Estimate`, or None before the first one.

    Raises:
        SettingError: If `method` is not a `Method`, there is not one auxiliary net per block, or probes share
            parameters with the net.

    Examples:
        >>> import torch
        >>> from unlocked.forward_gradient import ForwardGradient, Method, heads, split
        >>> inputs, labels = torch.randn(8, 4), torch.arange(8) % 4
        >>> blocks, classifier = split(torch.nn.Sequential(*(torch.nn.Linear(4, 4) for _ in range(3))), at=[1, 2])
        >>> auxiliaries = [*heads.linear(heads.shapes(blocks, inputs), classes=4), classifier]
        >>> net = ForwardGradient(blocks, auxiliaries, Method("global", "local", "weight"))
        >>> net.backward(inputs, labels).shape  # fills .grad, and returns a loss per block
        torch.Size([2])
    """

    noise: guesses.Draw | None = None  # see `estimate`
    is_last = True  # whether the last of these blocks is the net's; see `Stage`
    _ddp_checked_at: int | None = None  # `count_ddp_wrappers()` when no such wrapper was found around this net

    def __init__(
        self,
        blocks: Sequence[nn.Module],
        auxiliaries: Sequence[nn.Module | None],
        method: Method,
        loss: Loss = cross_entropy,
        noise: guesses.Draw | None = None,
        probes: Sequence[nn.Module] | None = None,
    ) -> None:
        super().__init__()
        if not isinstance(method, Method):
            raise SettingError("method", method, 'must be a Method, such as Method("global", "local")')
        check_one_per_block("auxiliaries", auxiliaries, blocks)
        self.blocks = nn.ModuleList(blocks)
        self.auxiliaries = nn.ModuleList(fill_absent(auxiliaries))
        *local, classifier = self._pad_with_classifier(self.auxiliaries)
        redrawn = nn.ModuleList(local if method.of_guess.redrawn else ())
        is_shared = not {*self.blocks.parameters(), *classifier.parameters()}.isdisjoint(redrawn.parameters())
        needs_guess_nets = method.has_guess_nets or is_shared
        guess_nets = copy.deepcopy(self.auxiliaries).requires_grad_(False) if needs_guess_nets else None
        self.guess_auxiliaries = guess_nets
        self.method = method
        self.loss = loss
        self.noise = noise
        self.last: Estimate | None = None
        self._auxiliary_states: dict[Any, Any] = {}  # checksums, keyed by those of the blocks
        probe_list = nn.ModuleList(probes)
        check_probes(probe_list, blocks)
        if not {*self.parameters()}.isdisjoint(probe_list.parameters()):
            raise SettingError("probes", "shared", "must have parameters of their own, or they would train the net")
        self.probes = probe_list or None
        if method.of_guess.takes_block:
            self.guess_states = GuessStates(len(blocks))
        if is_hugging_face(self.blocks[0]):
            trainer.adapt(self)
        watch_wrappers(ForwardGradient)

    def _pad_with_classifier(self, auxiliaries: Sequence[nn.Module]) -> list[nn.Module]:
        """Return the auxiliary nets, with a placeholder at the end if the classifier is in another process."""
        return [*auxiliaries] if self.is_last else [*auxiliaries, nn.Identity()]

    def __getstate__(self) -> dict[str, Any]:
        """Copy and pickle the net without the last estimate, which is as large as the net."""
        return {**self.__dict__, "last": None, "_ddp_checked_at": None, "_auxiliary_states": {}}

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Unpickle the net, with defaults for the attributes that earlier releases did not store."""
        super().__setstate__({"_auxiliary_states": {}, **state})
        if not hasattr(self, "probes"):
            self.probes = None
        watch_wrappers(ForwardGradient)

    def forward(self, inputs: Tensor | None = None, labels: Any = None, **side: Any) -> Tensor:
        """Return the net's logits or, if labels are given, its loss, whose `.backward()` adds the estimate to `.grad`.

        The estimate is computed here and kept as `last`, unless gradients are disabled. `.backward()` through the
        logits would be plain backpropagation, and is refused unless that is the method. `torch.autograd.grad` works.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them. None: compute the logits only.
            **side: Side inputs.

        Returns:
            The logits (N, ...) or the loss ().

        Raises:
            SettingError: If the estimate cannot be computed; the message gives the reason.
        """
        inputs, side = self._check_batch(inputs, side)
        if labels is not None and torch.is_grad_enabled():
            return uncompiled(self._compute_loss)(inputs, labels, side)
        with side_inputs.passing_side_inputs(side, [self.blocks, self.auxiliaries]):
            for block in self.blocks:
                inputs = run_module(block, inputs)
            logits = run_module(self.auxiliaries[-1], inputs, "auxiliary")
        if labels is not None:
            return self.loss(logits, labels)
        is_estimate = (self.method.target, self.method.guess) != ("global", "global")
        return uncompiled(_refuse_backward)(logits) if is_estimate and logits.requires_grad else logits

    def _check_batch(self, inputs: Tensor | None, side: Side) -> tuple[Tensor, Side]:
        """Return the input of the first block and the side inputs, all of which some module must take."""
        inputs, side = side_inputs.separate_inputs(self.blocks[0], inputs, side)
        if side:
            side_inputs.check_names(side, self._list_side_names())
            side_inputs.check_masks(side, self.blocks)
        return inputs, side

    def _list_side_names(self) -> set[str]:
        return side_inputs.list_names([self.blocks, self.auxiliaries, self.probes])

    def backward(
        self, inputs: Tensor | None = None, labels: Any = None, accumulate: bool = False, **side: Any
    ) -> Tensor:
        """Set `.grad` to the estimate for a batch, or to None for parameters without an estimate.

        The whole `Estimate` is kept as `last`.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them.
            accumulate: Add the estimate to `.grad` instead, as `loss.backward()` does.
            **side: Side inputs.

        Returns:
            The loss of every auxiliary net that is not None, (K,). The last one is the loss of the whole net.

        Raises:
            SettingError: If the net is wrapped in DistributedDataParallel, which would not average these gradients, or
                if the estimate cannot be computed.
        """
        if self._ddp_checked_at != (count := count_ddp_wrappers()):
            if is_in_ddp(self.parameters()):
                right = "is not averaged; let ddp = DistributedDataParallel(net); call ddp(inputs, labels).backward()"
                raise SettingError("backward", "in DistributedDataParallel", right)
            self._ddp_checked_at = count
        inputs, side = self._check_batch(inputs, side)
        with torch.enable_grad():
            loss = self._compute_loss(inputs, labels, side)
        if not accumulate:
            self.zero_grad(set_to_none=True)
        if loss.requires_grad:
            loss.backward()
        assert self.last is not None
        return self.last.losses

    def measure(self, inputs: Tensor | None = None, labels: Any = None, **side: Any) -> Measures:
        """Compare the estimate that `backward` would make for a batch with the true gradient. Does not affect training.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them.
            **side: Side inputs.

        Returns:
            Values keyed by (metric, block), where block -1 stands for all estimated blocks together. For example,
            `["estimate_cosine", -1]` is the cosine between the estimate and the gradient of backpropagation. All
            metrics are explained in `measures`. Without a backward pass, `derivative_relative_error` says how well the
            mode finds <T, G>, by which a `step` can be chosen. In any mode, measuring needs backpropagation's memory.

        Raises:
            SettingError: If the estimate cannot be computed.
        """
        inputs, side = self._check_batch(inputs, side)
        buffers = [(buffer, buffer.clone()) for buffer in self.buffers()]
        try:
            with GlobalGenerators([inputs.device]).forked(), torch.enable_grad():
                return self._estimate(inputs, labels, side, measure=True).measures
        finally:
            for buffer, before in buffers:  # spectral_norm, for example, changes its own at every forward pass
                buffer.data.copy_(before)

    def _compute_loss(self, inputs: Tensor, labels: Any, side: Side) -> Tensor:
        """Return the net's loss, with the estimate as its gradient."""
        if self.noise is None:  # which may read it; otherwise its memory is free for the next one
            self.last = None
        side_inputs.check_no_gradient(inputs, side)
        self.last = self._estimate(inputs, labels, side, measure=False)
        self._check_auxiliaries_learn()
        gradients: dict[Tensor, Tensor | None] = {}
        for name, parameter in self.named_parameters(remove_duplicate=False):
            if parameter.requires_grad:  # if blocks share it, their estimates are added
                parts = [part for part in (gradients.get(parameter), self.last.gradients.get(name)) if part is not None]
                gradients[parameter] = functools.reduce(operator.add, parts) if parts else None
        return attach_gradients(self.last.losses[-1:].sum(), gradients)

    def _check_auxiliaries_learn(self) -> None:
        """Raise `SettingError` if the blocks are updated step after step, but never the auxiliary nets."""
        if not self.method.trains_auxiliaries or len(self._auxiliary_states) > UNTRAINED_STEPS:
            return
        *local, classifier = self._pad_with_classifier(self.auxiliaries)
        net_parameters = get_trainable(nn.ModuleList([self.blocks, classifier])).values()
        if not (auxiliary_parameters := {*get_trainable(nn.ModuleList(local)).values()} - {*net_parameters}):
            return
        # Fused optimisers leave the versions as they are, and small steps the norms.
        state = sum(map(get_version, net_parameters)), float(nn.utils.get_total_norm(net_parameters))
        self._auxiliary_states.setdefault(
            state, frozenset((get_version(p), p.sum().item()) for p in auxiliary_parameters)
        )
        if len(self._auxiliary_states) > UNTRAINED_STEPS and len({*self._auxiliary_states.values()}) == 1:
            right = "must also train the auxiliary nets: give it net.parameters(), or freeze them"
            raise SettingError("optimiser", "of the blocks alone", right)

    def _estimate(self, inputs: Tensor, labels: Any, side: Side, measure: bool) -> Estimate:
        """Return an estimate for training or, with `measure`, one that changes nothing, in the precision of autocast.

        The nets of a redrawn guess are re-initialised first.
        """
        auxiliaries = self.auxiliaries
        guess_auxiliaries = self.guess_auxiliaries
        if self.method.of_guess.redrawn:
            if measure:
                auxiliaries, guess_auxiliaries = copy.deepcopy((auxiliaries, guess_auxiliaries))
            guesses.redraw_(
                self._pad_with_classifier(auxiliaries if guess_auxiliaries is None else guess_auxiliaries), None
            )
        states = next((child.states for child in self.children() if isinstance(child, GuessStates)), ())
        states = copy.deepcopy(states) if measure else states
        probes = () if measure else self.probes or ()
        noise = self.noise or guesses.make_noise_sampler(self.method.distribution)
        device = inputs.device.type
        is_autocast = torch.is_autocast_enabled(device) and torch.get_autocast_dtype(device) == torch.bfloat16
        is_autocast = is_autocast and self.method.mode == "projection"
        precision = "bfloat16" if is_autocast else "float32"
        with (
            without_hooks(self.parameters()),  # they are meant for the final gradient
            side_inputs.passing_side_inputs(side, [self.blocks, auxiliaries, guess_auxiliaries, self.probes]),
            torch.autocast(device, enabled=is_autocast),
        ):
            if not (measure or probes) and mezo.suffices(self.blocks, auxiliaries, self.method, self.loss):
                return mezo.estimate(self.blocks[0], inputs, labels, self.method, self.loss, noise)
            net = RepeatedPasses([*self.blocks], auxiliaries, inputs, labels, self.loss, self.method, guess_auxiliaries)
            options = {"precision": precision, "probes": probes, "guess_states": states}
            return self._make_estimation(net, noise, measure=measure, update_statistics=not measure, **options).run()

    def _make_estimation(self, net: RepeatedPasses, noise: guesses.Draw, **options: Any) -> Estimation:
        return Estimation(net, noise, **options)


def _refuse_backward(logits: Tensor) -> Tensor:
    """Return logits whose `.backward()` raises `SettingError`. `torch.autograd.grad` still works on them."""

    def refuse(_: Tensor) -> None:
        right = "is plain backpropagation; net(inputs, labels).backward() gives the estimate"
        raise SettingError("backward", "through net(inputs)", right)

    leaf = torch.zeros((), dtype=logits.dtype, device=logits.device, requires_grad=True)
    leaf.register_hook(refuse)
    return logits + leaf
