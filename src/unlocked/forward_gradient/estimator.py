"""Computes one gradient estimate for every parameter of a net in blocks, from a target, a guess and a space.

Each block is processed in four steps:

1. `_process_block` finds the target T, a gradient at the block's outputs, and converts it into vectors of the space.
2. `_make_guess` makes the guess G, in the same space.
3. `_compute_coefficient` computes the coefficient c, i.e. how much of G to take.
4. `_estimate_block` converts c G into gradients of the block's parameters.

If the gradient of the net's loss has to be propagated back through all blocks, the forward passes of all blocks run
first, and the blocks are then processed from the last to the first. Otherwise each block is processed right after its
forward pass, or after that of the next block if its target comes from there. A block's autograd graph is freed as soon
as its estimate is made.

`reference.estimate` is the same estimator in its simplest form.
"""

import functools
import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import tree_map_only
from unlocked.errors import SettingError
from unlocked.forward_gradient import forward_mode, guesses, measures, passes, spaces, span
from unlocked.forward_gradient.checkpoints import never_reentrant
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.measures import Measured, Measures
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import BlockPass, HeadPass, Loss, Tensors
from unlocked.forward_gradient.projection import EPSILON, coefficient
from unlocked.forward_gradient.repeated_passes import RepeatedPasses
from unlocked.forward_gradient.spaces import Vector
from unlocked.registry import check_shape, is_users


@dataclass
class Estimate:
    """The result of `estimate`. All tensors are detached.

    Attributes:
        gradients: The estimates, keyed by `blocks.<k>.<parameter>`, `auxiliaries.<k>.<parameter>`,
            `probes.<k>.<parameter>` and, if the loss is a module, `loss.<parameter>`. Parameters without a gradient,
            such as those that the batch does not use, are absent; an optimiser must leave them unchanged, without
            weight decay.
        losses: The loss of every auxiliary net that is not None, (K,). The last one is the loss of the whole net.
        correct: The number of correct predictions of every block's auxiliary net, (K,); 0 if the labels are not
            classes.
        coefficients: Keyed by `blocks.<k>.<tensor>`, where the tensor is a parameter's name or `output`. The shape is
            (N,) with one coefficient per sample, else (); with several tangents, these are an additional first
            dimension. With `span`, the projection on the span counts as the guess, and its coefficients are 1.
        measured: Tensors of one value, keyed by (metric, block); `measures` has them as numbers. Empty by default.
        notes: What was computed in an unusual way, such as layers whose per-sample gradients come from torch.func.
        probe_losses: The loss of every probe, or None without probes.
        probe_correct: The number of correct predictions of every probe, or None without probes.
        cosines: The cosine between target and guess by block, as a mean over its coefficients. Empty unless requested.
    """

    gradients: Tensors
    losses: Tensor
    correct: Tensor
    coefficients: Tensors
    measured: Measured
    notes: tuple[str, ...]
    probe_losses: Tensor | None = None
    probe_correct: Tensor | None = None
    cosines: dict[int, Tensor] = field(default_factory=dict)

    @property
    def measures(self) -> Measures:
        """The finite values of `measured`, as numbers."""
        return measures.to_floats(self.measured)


def estimate(
    blocks: Sequence[nn.Module],
    auxiliaries: Sequence[nn.Module | None],
    inputs: Tensor,
    labels: Any,
    method: Method,
    *,
    noise: Draw | None = None,
    generator: torch.Generator | None = None,
    loss: Loss = cross_entropy,
    guess_auxiliaries: Sequence[nn.Module] | None = None,
    measure: bool = False,
    update_statistics: bool = False,
    precision: str = "float32",
    probes: Sequence[nn.Module] | None = None,
    guess_states: Sequence[dict[Any, Any]] | None = None,
    cosines: bool = False,
) -> Estimate:
    """Estimate the gradient of every parameter on one batch, without changing anything.

    The last block and the classifier get their exact gradient. The other auxiliary nets get the gradient of their own
    loss if the guess is `local` or the target comes from them, else none. With the guess `frozen`, the other blocks get
    no gradient.

    Args:
        blocks: K modules in a chain. Each takes one tensor and returns one tensor.
        auxiliaries: K modules. The k-th computes logits (N, ...) from the output of block k; the last one is the
            classifier of the whole net. For a redrawn guess such as `ntk`, the caller re-initialises them before every
            call, with `guesses.redraw_`. Those that the method does not use may be None. Without a classifier, the last
            block gives the logits and is estimated like the others.
        inputs: The batch, (N, ...).
        labels: The labels, (N, ...).
        method: Target, guess, space and options of the estimator.
        noise: A function that draws random guesses, called as `noise(shape, dtype, device)`. It is called once per
            tensor, in the order of `named_parameters`; this for every tangent of the first block, then of the second,
            up to the last but one. A complex tensor asks for real numbers with a last dimension of 2. By default, noise
            has the method's distribution.
        generator: The random generator of the default noise. None: torch's global generator.
        loss: A function of (logits, labels) that returns the mean over the batch.
        guess_auxiliaries: K separate nets for a guess from untrained nets (`ntk`, `fixed_ntk`). By default, the guess
            comes from `auxiliaries`.
        measure: Fill `Estimate.measures`. In every mode, this backpropagates the target and the net's loss.
        update_statistics: Let BatchNorm update its running statistics as in one forward pass of training, in the blocks
            and in the auxiliary nets that target or guess use. By default, no buffer changes.
        precision: Of the blocks' layers: `float32` is the precision of their parameters, `bfloat16` is autocast,
            and `bfloat16_backward` uses it only for the convolutions and matrix products of backward passes.
        probes: Further auxiliary nets, one per block; that of the last block may be left out. They get the gradient of
            their own loss and have no effect on anything else, not even on the random numbers that are drawn.
        guess_states: K dictionaries in which a guess with `takes_block` keeps its state from call to call.
        cosines: Fill `Estimate.cosines` where only the target's norm is missing for it: for normalised guesses in the
            mode `projection`, except with `span` or with coefficients per sample in the weights.

    Returns:
        An `Estimate` with the gradients, the losses and, on request, measures.

    Raises:
        SettingError: If the arguments cannot work; the message gives the reason.
    """
    net = RepeatedPasses(blocks, passes.fill_absent(auxiliaries), inputs, labels, loss, method, guess_auxiliaries)
    draw = noise or guesses.make_noise_sampler(method.distribution, generator)
    return Estimation(net, draw, measure, update_statistics, precision, probes or (), guess_states or (), cosines).run()


def check_one_per_block(name: str, nets: Sequence[Any], blocks: Sequence[nn.Module]) -> None:
    """Raise `SettingError` unless there are blocks and equally many `nets`, which the message calls `name`."""
    if not blocks or len(nets) != len(blocks):
        raise SettingError(name, len(nets), f"must be one per block: {len(blocks)}")


def check_probes(probes: Sequence[nn.Module], blocks: Sequence[nn.Module]) -> None:
    """Raise `SettingError` unless there is no probe, or one per block, with or without the last."""
    if len(probes) not in (0, len(blocks) - 1, len(blocks)):
        raise SettingError("probes", len(probes), f"must be one per block: {len(blocks) - 1}, or one more for the last")


@dataclass
class Estimation:
    """One call of `estimate`, which explains the options. A `Stage` extends the public methods to send messages."""

    net: RepeatedPasses
    draw: Draw
    measure: bool = False
    update_statistics: bool = False
    precision: str = "float32"
    probes: Sequence[nn.Module] = ()
    guess_states: Sequence[dict[Any, Any]] = ()
    needs_cosines: bool = False

    def __post_init__(self) -> None:
        net = self.net
        self.method = method = net.method
        self.space = spaces.select_space(method)
        self._check_arguments()
        has_no_classifier = net.has_last_block and isinstance(net.auxiliaries[-1], passes.Absent)
        if has_no_classifier:
            # The exact gradient goes to a further block, which has no parameters.
            net.blocks = [*net.blocks, nn.Identity()]
            net.auxiliaries = [*net.auxiliaries, nn.Identity()]
        self.last = len(net.blocks) - 1 if net.has_last_block else len(net.blocks)
        if method.is_projected and net.offset + self.last == 0:
            right = "would be backpropagation, as the last block is exact: cut the net, or pass [model] and [None]"
            raise SettingError("blocks", 1, right)
        is_measured = self.measure and method.trains_blocks
        self.is_exact = not (method.is_projected or is_measured)  # parameters get the target itself, not a projection
        self.forms_target = method.mode == "projection" or is_measured
        # chained blocks: the gradient of the net's loss is propagated back through all of them
        needs_global_gradient = method.trains_blocks and (
            method.of_target.uses_net or is_measured or method.of_guess.source == "error"
        )
        self.is_chained = needs_global_gradient and self.forms_target
        # the gradient of every auxiliary loss is propagated back through its block, to the previous one
        self.backpropagates_next_loss = method.trains_blocks and method.of_target.uses_next and self.forms_target
        # without a classifier, finite differences need no more of the net's loss than its value
        self.differentiates_loss = self.forms_target or not has_no_classifier or method.mode == "forward_mode"
        self.head_passes: dict[int, HeadPass] = {}
        self.probe_passes: dict[int, HeadPass] = {}
        self.gradients: Tensors = {}
        self.coefficients: Tensors = {}
        self.true_gradients: Tensors = {}  # only if the estimate is measured
        self.derivatives: dict[int, list[tuple[Tensor, Tensor]]] = {}  # likewise: <T, G> exactly, and by the mode
        self.measured: Measured = {}
        self.cosines = measures.Cosines()
        self.postponed: list[BlockPass] = []  # blocks that still need their estimates

    def _check_arguments(self) -> None:
        net = self.net
        method = self.method
        check_one_per_block("auxiliaries", net.auxiliaries, net.blocks)
        are_used = method.of_target.trains_heads or method.of_guess.source == "head"
        if are_used and any(isinstance(auxiliary, passes.Absent) for auxiliary in net.auxiliaries):
            raise SettingError("auxiliaries", None, f"are needed for target {method.target} and guess {method.guess}")
        check_probes(self.probes, net.blocks)
        if net.guess_auxiliaries is not None:
            if method.of_guess.source != "head" or method.of_guess.trains_heads:
                raise SettingError("guess_auxiliaries", "given", f"have no part in the guess {method.guess!r}")
            check_one_per_block("guess_auxiliaries", net.guess_auxiliaries, net.blocks)
        if method.of_guess.takes_block:
            check_one_per_block("guess_states", self.guess_states, net.blocks)
        method.check_precision(self.precision)
        if torch.is_inference_mode_enabled():
            raise SettingError("inference_mode", True, "drops gradients and tangents; leave it for `estimate`")

    def run(self) -> Estimate:
        """Return the estimate. What cannot work raises `SettingError` before any computation."""
        net = self.net
        names = sorted(set().union(*map(self.space.check, [] if self.is_exact else net.blocks[: self.last])))
        notes = tuple(f"per-sample gradients by torch.func: {name}" for name in names)
        modules = [*net.list_modules(), *self.probes]
        is_repeated = self.method.mode != "projection" and not self.is_exact
        looks_ahead = self.method.of_target.loss == "net" and not self.is_chained
        with (
            torch.enable_grad(),
            never_reentrant([*modules, net.loss]),
            net.repeating(looks_ahead=looks_ahead) if is_repeated else nullcontext(),
            # not only in the forward passes, since checkpoints repeat those during the backward passes
            passes.frozen_statistics(*[] if self.update_statistics else modules),
        ):
            self.run_blocks()
        losses, correct = _stack_losses(self.head_passes)
        probe_results = _stack_losses(self.probe_passes) if self.probe_passes else ()
        true_gradients = {name: gradient for name, gradient in self.true_gradients.items() if name in self.gradients}
        self.measured |= measures.measure_error(measures.ALL_BLOCKS, self.gradients, true_gradients)
        self.measured |= measures.measure_derivatives(self.derivatives)
        result = Estimate(self.gradients, losses, correct, self.coefficients, self.measured, notes, *probe_results)
        result.cosines = self.cosines.compute_means()
        return result

    def run_blocks(self) -> None:
        """Fill `gradients` and `coefficients`."""
        features = self.net.inputs
        chain = []
        global_gradient = None
        for index in range(len(self.net.blocks)):
            chain.append(self.forward_block(index, features))
            features = chain[-1].outputs.detach()
            if not self.is_chained:
                self._run_heads(chain)
                if len(chain) > 1 or not self.method.of_target.uses_next:
                    self._process_block(chain.pop(0), None)
        del features
        while chain:
            if self.is_chained:
                self._run_heads(chain)
            global_gradient = self._process_block(chain.pop(), global_gradient)
        while self.postponed:
            self._estimate_block(self.postponed.pop())

    def forward_block(self, index: int, inputs: Tensor) -> BlockPass:
        is_last = index == self.last
        # noise in the weights needs no backward pass through a block
        is_forward_only = (self.method.of_guess.source, self.method.space) == ("noise", "weight")
        with torch.set_grad_enabled(self.method.trains_blocks or is_last), self.net.running("blocks", index):
            return passes.forward_block(
                index,
                self.net.blocks[index],
                inputs,
                chained=self.is_chained or self.backpropagates_next_loss,
                precision=self.precision,
                record_calls=self.space.needs_calls and not (self.is_exact or is_last),
                keep_activations=is_last or self.forms_target or not is_forward_only,
            )

    def _process_block(self, block_pass: BlockPass, global_gradient: Tensor | None) -> Tensor | None:
        """Process one block: find its target, and make its estimate or postpone it.

        `global_gradient` is that of the net's loss at the block's outputs. It is None for the last block, and if it is
        not propagated. Returns the same gradient at the block's inputs, or None.
        """
        method = self.method
        is_last = block_pass.index == self.last
        if not (method.trains_blocks or is_last):
            return None
        is_exact = is_last or self.is_exact
        if not (self.forms_target or is_exact):
            self._estimate_block(block_pass)
            return None
        if self.is_chained:
            block_pass.global_gradient = block_pass.local_gradient if is_last else global_gradient
        block_pass.target = self._compute_target(block_pass)
        if is_exact:
            gradients = {} if block_pass.is_cut_off else block_pass.parameter_gradients(block_pass.target)
            self.gradients |= self._prefix_names("blocks", block_pass, gradients)
        else:
            block_pass.vectors = self.space.to_vectors(block_pass, block_pass.target)
            if self.measure and block_pass.global_gradient is not None:
                block_pass.true_gradients = block_pass.parameter_gradients(block_pass.global_gradient)
                self.true_gradients |= self._prefix_names("blocks", block_pass, block_pass.true_gradients)
            if self.is_chained and method.of_guess.source == "noise":
                self.postponed.append(block_pass)  # noise has to be drawn from the first block on
            else:
                self._estimate_block(block_pass)
        if block_pass.global_gradient is not None and block_pass.input_gradient is None:
            block_pass.backpropagate(block_pass.global_gradient)
        return block_pass.input_gradient

    def _compute_target(self, block_pass: BlockPass) -> Tensor:
        """Return the target at a block's outputs. Sets `is_cut_off` if none of its gradients reaches them."""
        target = self.method.of_target
        if block_pass.index == self.last:
            block_pass.is_cut_off = block_pass.local_gradient is None
            return _or_zeros(block_pass.local_gradient, block_pass)
        sources = (
            (block_pass.global_gradient, target.uses_net),
            (block_pass.local_gradient, target.uses_heads),
            (block_pass.next_gradient, target.uses_next),
        )
        block_pass.is_cut_off = all(gradient is None for gradient, is_used in sources if is_used)
        gradients = [_or_zeros(gradient, block_pass) if is_used else gradient for gradient, is_used in sources]
        computed = (
            _call_on_copies(target.compute, *gradients, **self.method.select_options("target"))
            if is_users("target", target.name)
            else target.compute(*gradients)
        )
        return _check_like_outputs("target", self.method, computed, block_pass)

    def _run_heads(self, chain: Sequence[BlockPass]) -> None:
        """Compute the auxiliary losses of the last block in `chain`, and store the gradients that the method uses."""
        block_pass = chain[-1]
        net = self.net
        method = self.method
        index = block_pass.index
        is_last = index == self.last
        batch = block_pass.outputs, net.labels, net.loss
        if index < len(self.probes):
            with GlobalGenerators([block_pass.outputs.device]).forked():
                self.probe_passes[index] = passes.run_head(self.probes[index], *batch, gradient=False, train=True)
            self.gradients |= self._prefix_names("probes", block_pass, self.probe_passes[index].gradients)
        if isinstance(head := net.auxiliaries[index], passes.Absent):
            return
        is_guessing = method.of_guess.source == "head" and not is_last
        guess_net = net.guess_auxiliaries[index] if is_guessing and net.guess_auxiliaries is not None else None
        needs_gradient = method.of_target.trains_heads or (is_guessing and guess_net is None)
        needs_gradient |= is_last and self.differentiates_loss
        is_trained = method.trains_auxiliaries or is_last
        needs_error = is_last and method.of_guess.source == "error"
        with net.running("auxiliaries", index), passes.frozen_statistics(*[] if needs_gradient else [head]):
            head_pass = passes.run_head(head, *batch, gradient=needs_gradient, train=is_trained, error=needs_error)
        self.head_passes[index] = replace(head_pass, output_gradient=None)  # which is freed with the block
        block_pass.local_gradient = block_pass.guess_gradient = head_pass.output_gradient
        self.gradients |= self._prefix_names("auxiliaries", block_pass, head_pass.gradients)
        if is_last:
            self.gradients |= {f"loss.{name}": gradient for name, gradient in head_pass.loss_gradients.items()}
        if guess_net is not None:
            with net.running("guess_auxiliaries", index):
                guessed = passes.run_head(guess_net, *batch, gradient=True, train=False)
            block_pass.guess_gradient = guessed.output_gradient
        if self.backpropagates_next_loss and block_pass.inputs.requires_grad and block_pass.local_gradient is not None:
            [chain[-2].next_gradient] = block_pass.backpropagate(block_pass.local_gradient, [block_pass.inputs])

    def _group_guesses(self, block_pass: BlockPass) -> Iterator[dict[str, Vector]]:
        """Yield the guesses of one block, tangent by tangent. Tensors that share a coefficient are yielded together."""
        for _ in range(self.method.tangents):
            guess = self._make_guess(block_pass)
            if self.method.span:
                yield {name: self._project_on_span(block_pass, piece) for name, piece in guess}
            elif not self.method.per_block:
                yield from ({name: piece} for name, piece in guess)
            elif group := dict(guess):  # empty if the block has no trainable parameters
                yield group

    def _make_guess(self, block_pass: BlockPass) -> Iterable[tuple[str, Vector]]:
        """Return one guess as pairs (name, vector). Noise is only drawn when the pairs are iterated over."""
        guess = self.method.of_guess
        if guess.source == "noise":
            return (
                (name, check_shape("guess", guess.name, self._apply_guess_function(block_pass, z), z.shape))
                for name, z in self.space.draw_noise(block_pass, self.draw)
            )
        source = block_pass.target
        if guess.source == "error":
            source = self.head_passes[self.last].error
        elif guess.source == "head":
            source = _or_zeros(block_pass.guess_gradient, block_pass)
        computed = self._apply_guess_function(block_pass, source)
        cotangent = _check_like_outputs("guess", self.method, computed, block_pass)
        if cotangent is block_pass.target:
            return block_pass.vectors.items()
        return self.space.to_vectors(block_pass, cotangent).items()

    def _apply_guess_function(self, block_pass: BlockPass, source: Tensor | None) -> Tensor:
        guess = self.method.of_guess
        options = self.method.select_options("guess")
        if not guess.takes_block:
            return source if guess.function is guesses.same else _call_on_copies(guess.function, source, **options)
        state = self.guess_states[block_pass.index]
        if not block_pass.outputs.is_cpu:  # it may have been loaded on the CPU
            state.update(tree_map_only(Tensor, lambda tensor: tensor.to(block_pass.outputs.device), state))
        block = guesses.Block(self.net.offset + block_pass.index, block_pass.outputs.detach().clone(), state)
        return _call_on_copies(guess.function, source, block, **options)

    def _project_on_span(self, block_pass: BlockPass, guess: Tensor) -> Tensor:
        """Return the projection of every sample's target on the span of the batch's guesses."""

        def differentiate(direction: Tensor) -> Tensor:
            return self.differentiate_along(block_pass, {"output": direction})

        target = block_pass.vectors["output"] if self.method.mode == "projection" else differentiate
        return span.project(target, guess, self.method.span_cutoff)

    def _estimate_block(self, block_pass: BlockPass) -> None:
        """Make the estimate of one block: the mean over its guesses."""
        tangents = self.method.tangents
        total: Tensors = {}
        coefficients: dict[str, list[Tensor]] = {}
        alignment = measures.Alignment(self.space)
        for group in self._group_guesses(block_pass):
            factor = self._compute_coefficient(block_pass, group)
            for name, guess in group.items():
                part = self.space.weigh(factor, guess)
                total[name] = total[name] + part if name in total else part
                if self.measure and name not in coefficients:
                    alignment.add(name, block_pass.vectors[name], guess, factor)
                coefficients.setdefault(name, []).append(factor)
        self.cosines.reduce_targets(self.space.per_sample)
        mean = {name: tensor / tangents for name, tensor in total.items()} if tangents > 1 else total
        gradients = {} if block_pass.is_cut_off else self.space.gradients(block_pass, mean)
        self.gradients |= self._prefix_names("blocks", block_pass, gradients)
        stacked = {name: torch.stack(values) if tangents > 1 else values[0] for name, values in coefficients.items()}
        self.coefficients |= self._prefix_names("blocks", block_pass, stacked)
        if self.measure:
            true = {name: block_pass.true_gradients[name] for name in gradients if name in block_pass.true_gradients}
            self.measured |= alignment.measures(block_pass.index)
            self.measured |= measures.measure_error(block_pass.index, gradients, true)

    def _compute_coefficient(self, block_pass: BlockPass, guesses: dict[str, Vector]) -> Tensor:
        """Return the coefficient that these guesses share."""
        if self.method.span or not self.method.of_guess.projected:
            return self.space.fill_coefficient(block_pass, 1)
        by_tensor = []
        for name, guess in guesses.items():
            others = [block_pass.vectors[name]] if self.forms_target else []
            if self.method.is_normalised:
                others.append(guess)
            by_tensor.append(self.space.inner(guess, others))
        products = [functools.reduce(operator.add, parts) for parts in zip(*by_tensor, strict=True)]
        if self.method.mode != "projection":
            derivative = self.differentiate_along(block_pass, guesses)
            if self.forms_target:
                self.derivatives.setdefault(block_pass.index, []).append((products.pop(0), derivative))
            return coefficient(derivative, *products)
        if self.needs_cosines and self.method.is_normalised and not self.space.needs_calls:
            self.cosines.add(block_pass.index, [block_pass.vectors[name] for name in guesses], *products)
        return coefficient(*products)

    def differentiate_along(self, block_pass: BlockPass, guesses: dict[str, Vector]) -> Tensor:
        """Return <T, G> by forward mode or finite differences."""
        ends = {"head": block_pass.index, "next": block_pass.index + 1, "net": self.last}
        end = ends[str(self.method.of_target.loss)]
        step = self._choose_step(block_pass, guesses) if self.method.mode == "finite_differences" else None
        return forward_mode.directional_derivatives(self.net, block_pass, end, self.space, guesses, step)

    def _choose_step(self, block_pass: BlockPass, guesses: dict[str, Vector]) -> Tensor:
        """Return the multiple of the guesses that finite differences move. Unlike noise, gradients have any size."""
        if self.method.of_guess.source == "noise" and not self.method.span:
            return self.space.fill_coefficient(block_pass, self.method.step)
        square = functools.reduce(operator.add, (self.space.inner(guess, [guess])[0] for guess in guesses.values()))
        return self.method.step * (square + EPSILON).rsqrt()

    def _prefix_names(self, part: str, block_pass: BlockPass, tensors: Tensors) -> Tensors:
        """Return the tensors of a block, or of one of its auxiliary nets, under their names in the whole net."""
        return {f"{part}.{self.net.offset + block_pass.index}.{name}": tensor for name, tensor in tensors.items()}


def _call_on_copies(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    """Call a user's function with copies of the tensors, and return a copy of its result."""
    copies = (argument.clone() if isinstance(argument, Tensor) else argument for argument in arguments)
    result = function(*copies, **options)
    return result.detach().clone() if isinstance(result, Tensor) else result


def _or_zeros(gradient: Tensor | None, block_pass: BlockPass) -> Tensor:
    return torch.zeros_like(block_pass.outputs) if gradient is None else gradient


def _stack_losses(heads: dict[int, HeadPass]) -> tuple[Tensor, Tensor]:
    """Return the losses and the numbers of correct predictions, in the order of the blocks."""
    if not heads:  # a stage without auxiliary nets
        return torch.zeros(0), torch.zeros(0, dtype=torch.long)
    ordered = [heads[index] for index in sorted(heads)]
    return torch.stack([head.loss for head in ordered]), torch.stack([head.correct for head in ordered])


def _check_like_outputs(kind: str, method: Method, result: Tensor, block_pass: BlockPass) -> Tensor:
    """Broadcast a custom target or guess to the shape of the block's outputs, or raise `SettingError`."""
    shape = block_pass.outputs.shape
    fits = isinstance(result, Tensor) and result.dim() == len(shape)
    if fits and all(size in (1, wanted) for size, wanted in zip(result.shape, shape, strict=True)):
        return result.expand(shape) if result.shape != shape else result
    return check_shape(kind, getattr(method, kind), result, shape, "like the block's outputs, its function's result")
