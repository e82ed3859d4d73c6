"""`ForwardGradient` fills `.grad` of any net with gradient estimates; `split` cuts a net into the blocks that it needs.

`heads` creates auxiliary nets for the blocks. Any optimiser can be used.
"""

from __future__ import annotations

import copy
import functools
import operator
import warnings
from collections import OrderedDict
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked._utils.generators import TorchGenerators
from unlocked.errors import SettingError, choose
from unlocked.forward_gradient import guesses, tracing
from unlocked.forward_gradient._guess_state import GuessStates
from unlocked.forward_gradient.accumulate import count_wrappers, is_averaged, with_gradients, without_hooks
from unlocked.forward_gradient.estimator import Estimate, check_one_per_block, check_probes, estimate
from unlocked.forward_gradient.measures import Measures
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import Loss, run, trainable
from unlocked.forward_gradient.relay import Relay

RESNET = ("conv1", "bn1", "relu", "maxpool", "layer1", "layer2", "layer3", "layer4", "avgpool", "fc")


class ForwardGradient(nn.Module):
    """A net of K blocks whose gradients are estimated by a `Method`.

    The methods are those of [Can Forward Gradient Match Backpropagation?](https://arxiv.org/abs/2306.06968)

    `net(images, labels).backward()` can be used like `loss.backward()` in any other training: it adds to `.grad`, and
    works with DistributedDataParallel, gradient scalers and trainers. Under autocast to bfloat16 the blocks run in
    bfloat16, except in forward mode.

    If the auxiliary nets are trained for the target but the guess needs untrained ones (`ntk`, `fixed_ntk`), the guess
    comes from copies of the given auxiliary nets. The nets of a redrawn guess (`ntk`) are re-initialised in every
    `backward`, from torch's global generator, which also draws the noise. If they share parameters with the net, copies
    are re-initialised instead.

    Args:
        blocks: K modules in a chain. Each takes one tensor and returns one tensor.
        auxiliaries: K modules. The k-th computes logits from the output of block k; the last one is the classifier.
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
    relay = Relay()
    _alone_at: int | None = None  # `wrappers_made()` when no DistributedDataParallel was found around this net

    def __init__(
        self,
        blocks: Sequence[nn.Module],
        auxiliaries: Sequence[nn.Module],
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
        self.auxiliaries = nn.ModuleList(auxiliaries)
        *local, classifier = self._with_classifier(self.auxiliaries)
        drawn = nn.ModuleList(local if method.of_guess.redrawn else ())
        _notice_fixed(drawn)
        is_shared = not {*self.blocks.parameters(), *classifier.parameters()}.isdisjoint(drawn.parameters())
        needs_own = method.has_guess_nets or is_shared
        guess_nets = copy.deepcopy(self.auxiliaries).requires_grad_(False) if needs_own else None
        self.guess_auxiliaries = guess_nets
        self.method = method
        self.loss = loss
        self.noise = noise
        self.last: Estimate | None = None
        given = nn.ModuleList(probes)
        check_probes(given, blocks)
        if not {*self.parameters()}.isdisjoint(given.parameters()):
            raise SettingError("probes", "shared", "must have parameters of their own, or they would train the net")
        self.probes = given or None
        if method.of_guess.takes_block:
            self.guess_states = GuessStates(len(blocks))

    def _with_classifier(self, auxiliaries: Sequence[nn.Module]) -> list[nn.Module]:
        """Return auxiliary nets of which the last stands for the classifier, even if that is in another process."""
        return [*auxiliaries] if self.relay.is_last else [*auxiliaries, nn.Identity()]

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Unpickle the net, also one from before there were probes."""
        super().__setstate__(state if "probes" in state["_modules"] else {"probes": None, **state})

    def __getstate__(self) -> dict[str, Any]:
        """Copy and pickle the net without the last estimate, which is as large as the net."""
        return {**self.__dict__, "last": None, "_alone_at": None}

    def forward(self, inputs: Tensor, labels: Any = None) -> Tensor:
        """Return the net's logits or, if labels are given, its loss, whose `.backward()` adds the estimate to `.grad`.

        The estimate is computed here and kept as `last`, unless gradients are disabled. A backward pass through the
        logits is plain backpropagation, and warns of it.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them. None: compute the logits only.

        Returns:
            The logits (N, ...) or the loss ().

        Raises:
            SettingError: If the estimate cannot be computed; the message gives the reason.
        """
        if labels is not None and torch.is_grad_enabled():
            make = torch.compiler.disable(self._loss) if torch.compiler.is_compiling() else self._loss
            return make(inputs, labels)
        for block in self.blocks:
            inputs = run(block, inputs)
        logits: Tensor = self.auxiliaries[-1](inputs)
        if labels is not None:
            return self.loss(logits, labels)
        is_estimate = (self.method.target, self.method.guess) != ("global", "global")
        if self.training and is_estimate and logits.requires_grad and not torch.compiler.is_compiling():
            logits.register_hook(_notice_backpropagation)
        return logits

    def backward(self, inputs: Tensor, labels: Any, accumulate: bool = False) -> Tensor:
        """Set `.grad` to the estimate for a batch, or to None for parameters without an estimate.

        The whole `Estimate` is kept as `last`.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them.
            accumulate: Add the estimate to `.grad` instead, as `loss.backward()` does.

        Returns:
            The loss of every block's auxiliary net, (K,). The last one is the loss of the whole net.

        Raises:
            SettingError: If the net is wrapped in DistributedDataParallel, which would not average these gradients, or
                if the estimate cannot be computed.
        """
        if self._alone_at != (count := count_wrappers()):
            if is_averaged(self.parameters()):
                right = "is not averaged; let ddp = DistributedDataParallel(net); call ddp(inputs, labels).backward()"
                raise SettingError("backward", "in DistributedDataParallel", right)
            self._alone_at = count
        with torch.enable_grad():
            loss = self._loss(inputs, labels)
        if not accumulate:
            self.zero_grad(set_to_none=True)
        if loss.requires_grad:
            loss.backward()
        assert self.last is not None
        return self.last.losses

    def measure(self, inputs: Tensor, labels: Any) -> Measures:
        """Compare the estimate that `backward` would make for a batch with the true gradient. Does not affect training.

        Args:
            inputs: The batch, (N, ...).
            labels: The labels, as the loss expects them.

        Returns:
            Values keyed by (metric, block), where block -1 stands for all estimated blocks together. For example,
            `["estimate_cosine", -1]` is the cosine between the estimate and the gradient of backpropagation. All
            metrics are explained in `measures`.

        Raises:
            SettingError: If the method uses forward mode, or if the estimate cannot be computed.
        """
        buffers = [(buffer, buffer.clone()) for buffer in self.buffers()]
        try:
            with TorchGenerators([inputs.device]).forked(), torch.enable_grad():
                return self._estimate(inputs, labels, measure=True).measures
        finally:
            for buffer, before in buffers:  # spectral_norm, for example, changes its own at every forward pass
                buffer.data.copy_(before)

    def _loss(self, inputs: Tensor, labels: Any) -> Tensor:
        """Return the net's loss, with the estimate as its gradient."""
        if self.noise is None:  # which may read it; otherwise its memory is free for the next one
            self.last = None
        if getattr(inputs, "requires_grad", False):
            what = "no gradient goes back to the inputs: modules that are to learn must be part of the first block"
            warnings.warn(what, stacklevel=3)
        self.last = self._estimate(inputs, labels, update_statistics=True, probes=self.probes)
        gradients: dict[Tensor, Tensor | None] = {}
        for name, parameter in self.named_parameters(remove_duplicate=False):
            if parameter.requires_grad:  # if blocks share it, their estimates are added
                parts = [part for part in (gradients.get(parameter), self.last.gradients.get(name)) if part is not None]
                gradients[parameter] = functools.reduce(operator.add, parts) if parts else None
        return with_gradients(self.last.losses[-1], gradients)

    def _estimate(self, inputs: Tensor, labels: Any, **options: Any) -> Estimate:
        """Call `estimate` with the settings of this net, in the precision of autocast.

        The nets of a redrawn guess are re-initialised first.
        """
        if not isinstance(inputs, Tensor):
            raise SettingError("inputs", type(inputs).__name__, "must be one tensor, samples first")
        auxiliaries = self.auxiliaries
        guess_auxiliaries = self.guess_auxiliaries
        if self.method.of_guess.redrawn:
            if "measure" in options:  # must not change the net
                auxiliaries, guess_auxiliaries = copy.deepcopy((auxiliaries, guess_auxiliaries))
            guesses.redraw_(
                self._with_classifier(auxiliaries if guess_auxiliaries is None else guess_auxiliaries), None
            )
        if kept := getattr(self, "guess_states", None):
            options["guess_states"] = copy.deepcopy(kept.states) if "measure" in options else kept.states
        device = inputs.device.type
        is_low = torch.is_autocast_enabled(device) and torch.get_autocast_dtype(device) == torch.bfloat16
        is_low = is_low and self.method.mode == "projection"
        with without_hooks(self.parameters()), torch.autocast(device, enabled=is_low):
            return estimate(
                self.blocks,
                auxiliaries,
                inputs,
                labels,
                self.method,
                loss=self.loss,
                noise=self.noise,
                guess_auxiliaries=guess_auxiliaries,
                precision="bfloat16" if is_low else "float32",
                _relay=self.relay,
                **options,
            )


def _notice_backpropagation(_: Tensor) -> None:
    """Warn that gradients are not estimated. A hook of the logits."""
    warnings.warn(
        "a backward pass through net(inputs) is backpropagation; net(inputs, labels).backward() gives the estimate",
        stacklevel=2,
    )


def _notice_fixed(drawn: nn.Module) -> None:
    """Warn if layers cannot be re-initialised."""
    for layer in drawn.modules():
        if trainable(layer, recurse=False) and not hasattr(layer, "reset_parameters"):
            what = "keeps its parameters in a guess from nets that are drawn anew: it has no method reset_parameters()"
            warnings.warn(f"{type(layer).__name__} {what}", stacklevel=3)


def split(model: nn.Module, at: Sequence[int | str] | int | str) -> tuple[nn.ModuleList, nn.Module]:
    """Cut a chain of modules into blocks and a classifier.

    The parts share the parameters of the model. Run one after the other, they compute the same as the model.

    In the `forward` of a module that contains a cut (all others run as they are):

    - Followed: conditions and loops on shapes and values; `self.training` and other plain attributes as they are now;
      random numbers of torch, `random.random()` and `np.random.rand()`; `no_grad`, autocast, checkpoints around
      modules.
    - Across cuts: sizes, and masks or other tensors without a gradient. A block that reads them must run after those
      before it, on the same batch.
    - Not followed: `forward` sets an attribute, or draws from other functions of `random` or `np.random`: a warning
      says so. `isinstance(x, torch.Tensor)` is false. NumPy on activations is refused.

    Args:
        model: Any model of which one tensor with a gradient enters each block; sizes and masks may pass beside it. Its
            `forward` is recorded with torch.fx, and may branch on shapes, values and the training mode.
        at: The K modules before which to cut, in order, given by name, e.g. `layer3.1`. In an `nn.Sequential` and in
            torchvision's ResNets also by position. A single cut needs no list.

    Returns:
        The K blocks, and the classifier, which is everything from the last cut on.

    Raises:
        SettingError: If the model cannot be cut, or if the cuts are unknown, not in order, or at the start.
    """
    at = [at] if isinstance(at, (int, str)) else at
    units = _units(model)
    names = list(units)
    known = dict.fromkeys(known for name in units for known in (name.partition(".")[0], name))
    cuts = [names[place] if isinstance(place, int) and 0 <= place < len(names) else str(place) for place in at]
    is_inside = {*cuts} & {name for name, _ in model.named_modules()} - {*known}  # a cut inside a unit
    if not units or is_inside or not _is_chain(model):
        *blocks, classifier = tracing.cut(model, cuts)
        return nn.ModuleList(blocks), classifier
    starts = [0]
    for place in cuts:
        name = choose("at", place, known)
        starts.append(next(k for k, unit in enumerate(names) if unit == name or unit.startswith(f"{name}.")))
    if len(starts) < 2 or any(a >= b for a, b in pairwise(starts)):
        raise SettingError("at", list(at), "must name at least one cut, in the order of the modules, none at the start")
    parts = [names[a:b] for a, b in pairwise([*starts, len(names)])]
    *blocks, classifier = (
        nn.Sequential(OrderedDict((n.replace(".", "_"), units[n]) for n in units_of_part)) for units_of_part in parts
    )
    return nn.ModuleList(blocks), classifier


def _units(model: nn.Module) -> dict[str, nn.Module]:
    """Return the modules of an `nn.Sequential` or a ResNet in order, keyed by name; nothing for other models.

    A module that occurs several times is returned several times.
    """
    children = _children(model)
    if isinstance(model, nn.Sequential):
        return children
    stages = [child for name, child in children.items() if name.startswith("layer")]
    if tuple(children) != RESNET or not all(_is_plain(stage, nn.Sequential.forward) for stage in stages):
        return {}
    units: dict[str, nn.Module] = {}
    for name, child in children.items():
        units |= {f"{name}.{k}": unit for k, unit in _children(child).items()} if child in stages else {name: child}
    return {**units, "avgpool": nn.Sequential(units["avgpool"], nn.Flatten()), "fc": units["fc"]}


def _children(module: nn.Module) -> dict[str, nn.Module]:
    return {name: child for name, child in module._modules.items() if child is not None}


def _is_plain(module: nn.Module, forward: object) -> bool:
    """Return whether calling the module runs this `forward`, and no hooks."""
    has_hooks = module._forward_hooks or module._forward_pre_hooks
    return getattr(module.forward, "__func__", None) is forward and not has_hooks


def _is_chain(model: nn.Module) -> bool:
    """Return whether a model that has `_units` does nothing but call them in order.

    If its own `forward` cannot be traced, warn, and take it for a chain.
    """
    its = {getattr(getattr(model, name, None), "__module__", "") for name in ("forward", "_forward_impl")}
    if _is_plain(model, type(model).forward if its == {"torchvision.models.resnet"} else nn.Sequential.forward):
        return True
    try:
        return tracing.calls_in_order(model, list(_children(model)), flattens=not isinstance(model, nn.Sequential))
    except SettingError:
        warnings.warn(f"{type(model).__name__}'s own forward has no part in the blocks", stacklevel=3)
        return True
