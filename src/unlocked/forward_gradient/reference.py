"""The estimator in its simplest form. Start reading here; `estimator.estimate` is tested against it.

It uses plain autograd and loops, and forms every tensor. It has no measures, no mixed precision and no forward mode.
"""

from collections.abc import Sequence
from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy, mse_loss, one_hot

from unlocked.errors import SettingError
from unlocked.forward_gradient import guesses
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.method import Method
from unlocked.forward_gradient.passes import Loss, Tensors, forward_hooks, frozen_statistics, get_trainable
from unlocked.forward_gradient.projection import compute_rounding_threshold, project
from unlocked.vision.predsim import SIMILARITY, Predsim


def estimate(
    blocks: Sequence[nn.Module],
    auxiliaries: Sequence[nn.Module],
    inputs: Tensor,
    labels: Tensor,
    method: Method,
    *,
    noise: Draw | None = None,
    loss: Loss = cross_entropy,
    guess_auxiliaries: Sequence[nn.Module] | None = None,
    probes: Sequence[nn.Module] | None = None,
) -> Tensors:
    """Return the gradient estimates, keyed as in `Estimate.gradients`. For the arguments, see `estimator.estimate`."""
    draw = noise or guesses.make_noise_sampler(method.distribution)
    guess = method.of_guess
    if guess.takes_block or not guess.projected:
        raise SettingError("guess", guess.name, "is beyond the paper's estimator: use `forward_gradient.estimate`")

    def loss_of(auxiliary: nn.Module, outputs: Tensor) -> Tensor:
        prediction = loss(auxiliary(outputs.clone()), labels)  # copies, as a layer may work in place
        return _predsim(auxiliary, outputs, labels, prediction) if isinstance(auxiliary, Predsim) else prediction

    with frozen_statistics(*blocks, *auxiliaries, *(guess_auxiliaries or ()), *(probes or ())):
        features = [inputs.detach().requires_grad_(inputs.is_floating_point())]  # in case the first block is frozen
        for block in blocks:
            features.append(block(features[-1].clone()))
        global_loss = loss_of(auxiliaries[-1], features[-1])
        last = len(blocks) - 1
        # again, as earlier blocks may share its weights
        last_loss = loss_of(auxiliaries[-1], blocks[-1](features[-2].detach().clone()))
        gradients = _gradients(last_loss, blocks[-1], f"blocks.{last}.")
        gradients |= _gradients(last_loss, auxiliaries[-1], f"auxiliaries.{last}.")
        for k, (before, after) in enumerate(pairwise(features[:-1]) if method.trains_blocks else ()):
            leaf = after.detach().requires_grad_()
            local_loss = loss_of(auxiliaries[k], leaf)
            next_loss = loss_of(auxiliaries[k + 1], blocks[k + 1](leaf.clone()))
            sources = _gradient(global_loss, after), _gradient(local_loss, leaf), _gradient(next_loss, leaf)
            target = method.of_target.compute(*sources, **method.select_options("target"))
            guess_gradient = None
            if guess.source != "noise":
                guess_loss = loss_of((guess_auxiliaries or auxiliaries)[k], leaf)
                source = _gradient(guess_loss, leaf) if guess.source == "head" else target
                guess_gradient = guess.function(source, **method.select_options("guess"))
            gradients |= _estimate_block(
                f"blocks.{k}.", blocks[k], before.detach(), target, guess_gradient, method, draw
            )
            if method.trains_auxiliaries:
                gradients |= _gradients(local_loss, auxiliaries[k], f"auxiliaries.{k}.")
        for k, probe in enumerate(probes or ()):
            gradients |= _gradients(loss_of(probe, features[k + 1].detach()), probe, f"probes.{k}.")
        return gradients


def _predsim(auxiliary: Predsim, outputs: Tensor, labels: Tensor, prediction: Tensor) -> Tensor:
    """Return the predsim loss. The cosine of two vectors without their means is their correlation coefficient."""
    similarities = torch.corrcoef(auxiliary.embedding(outputs))
    label_similarities = torch.corrcoef(one_hot(labels, auxiliary(outputs).shape[1]).to(similarities))
    return (1 - SIMILARITY) * prediction + SIMILARITY * mse_loss(similarities, label_similarities)


def _estimate_block(
    prefix: str,
    block: nn.Module,
    inputs: Tensor,
    target: Tensor,
    guess_gradient: Tensor | None,
    method: Method,
    draw: Draw,
) -> Tensors:
    """Return one block's estimate from the gradients at its outputs that are the target and the guess.

    With `guess_gradient` None, the guess is noise.
    """

    outputs = block(inputs.clone())

    def in_space(cotangent: Tensor) -> Tensors:
        if method.space == "activity":
            return {"output": cotangent}
        if method.is_averaged:
            return {name: _gradient(outputs, p, cotangent) for name, p in get_trainable(block).items()}
        return contributions(block, inputs.clone(), cotangent)

    total = in_space(target)
    projected = _on_span if method.span else _project_jointly if method.per_block else _by_tensor
    if method.is_projected:
        targets = total
        total = {}
        for _ in range(method.tangents):
            guess = _draw_guesses(targets, method, draw) if guess_gradient is None else in_space(guess_gradient)
            for name, part in projected(targets, guess, method).items():
                total[name] = total.get(name, 0) + part / method.tangents
    if method.space == "activity":
        return _gradients(outputs, block, prefix, total["output"])
    used = _gradients(outputs, block, cotangent=target)
    return {prefix + name: total[name] if method.is_averaged else total[name].sum(0) for name in used}


def _draw_guesses(targets: Tensors, method: Method, draw: Draw) -> Tensors:
    options = method.select_options("guess")
    drawn = {name: guesses.draw_like(draw, t, t.shape, t.dtype) for name, t in targets.items()}
    return {name: method.of_guess.function(noise, **options) for name, noise in drawn.items()}


def _by_tensor(targets: Tensors, guess: Tensors, method: Method) -> Tensors:
    options = {"per_sample": not method.is_averaged, "normalise": method.is_normalised}
    return {name: project(target, guess[name], **options) for name, target in targets.items()}


def _project_jointly(targets: Tensors, guess: Tensors, method: Method) -> Tensors:
    """Project with one coefficient for all tensors together."""
    if not targets:
        return {}
    target, joined_guess = (torch.cat([side[name].flatten() for name in targets]) for side in (targets, guess))
    projected = project(target, joined_guess, per_sample=False, normalise=method.is_normalised)
    parts = projected.split([t.numel() for t in targets.values()])
    shaped = {name: part.reshape(targets[name].shape) for name, part in zip(targets, parts, strict=True)}
    return {name: part if targets[name].is_complex() else part.real for name, part in shaped.items()}


def _on_span(targets: Tensors, guess: Tensors, method: Method) -> Tensors:
    """Return T G⁺ G."""
    target = targets["output"]
    rows = guess["output"].reshape(len(target), -1)
    if method.span_cutoff == "released":
        inverse = torch.linalg.pinv(rows, rtol=torch.finfo(torch.float32).eps * max(rows.shape))
    else:  # guesses of length 1, so that short ones do not pass for rounding errors
        rows = (rows / rows.norm(dim=1, keepdim=True)).nan_to_num()
        inverse = torch.linalg.pinv(rows, atol=compute_rounding_threshold(rows.dtype))
    return {"output": (target.reshape(rows.shape) @ inverse @ rows).reshape(target.shape)}


def _gradient(outputs: Tensor, inputs: Tensor, cotangent: Tensor | None = None) -> Tensor:
    if not (outputs.requires_grad and inputs.requires_grad):
        return torch.zeros_like(inputs)
    return torch.autograd.grad(outputs, inputs, cotangent, retain_graph=True, materialize_grads=True)[0]


def _gradients(outputs: Tensor, module: nn.Module, prefix: str = "", cotangent: Tensor | None = None) -> Tensors:
    """Return the gradients of the module's parameters on which the outputs depend."""
    by_name = {
        prefix + name: torch.autograd.grad(outputs, p, cotangent, retain_graph=True, allow_unused=True)[0]
        for name, p in get_trainable(module).items()
        if outputs.requires_grad
    }
    return {name: gradient for name, gradient in by_name.items() if gradient is not None}


def contributions(block: nn.Module, inputs: Tensor, cotangent: Tensor) -> Tensors:
    """Return every sample's contribution to the gradients of a block's parameters, (N, *parameter shape).

    This is the gradient with respect to the copy of the parameter that the sample used. For each call of a layer, the
    gradient at its outputs is backpropagated with the rows of all other samples set to zero.
    """
    names = {id(p): name for name, p in block.named_parameters()}
    total = {name: p.new_zeros(len(inputs), *p.shape) for name, p in get_trainable(block).items()}
    uses: list[tuple[nn.Module, Tensor, Tensor]] = []
    layers = [layer for layer in block.modules() if get_trainable(layer, recurse=False)]

    def record(layer: nn.Module, layer_inputs: tuple[Tensor, ...], outputs: Tensor) -> Tensor:
        uses.append((layer, layer_inputs[0], outputs))
        return outputs.clone()  # the next layer may change its inputs in place

    with forward_hooks(layers, record):
        outputs = block(inputs)
    for layer, layer_inputs, layer_outputs in uses:
        gradient = _gradient(outputs, layer_outputs, cotangent)
        recomputed = layer.forward(layer_inputs.detach())  # a separate graph, without earlier layers and hooks
        for sample in range(len(inputs)):
            of_sample = torch.zeros_like(gradient)
            of_sample[sample] = gradient[sample]
            for parameter in get_trainable(layer, recurse=False).values():
                total[names[id(parameter)]][sample] += _gradient(recomputed, parameter, of_sample)
    return total
