"""Gradients of small networks: of k networks in one computation, or of a single one without autograd.

This works for models that process each sample independently (no BatchNorm).

- For chains of linear layers and ReLUs, the forward and the backward pass are written out, because networks this small
  take microseconds and autograd costs more than the arithmetic. The matrix products are those of autograd in the same
  order, so the gradient of a single network is bit-identical.
- Stacks of other models go through `torch.func.vmap`. On CPU this is slower than a loop if there are convolutions.
"""

from collections.abc import Callable

import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.func import functional_call, vmap

from unlocked._utils.torch_internals import list_hooks, log_softmax_backward


def stacked_gradient(model: nn.Module) -> Callable[[Tensor, Tensor, Tensor, Tensor], Tensor]:
    """Return a function that computes the gradients of k networks of the structure of `model` at once.

    It takes parameters (k, d), images (k, B, ...), labels (k, B) and a tensor (k, d), which it overwrites with the
    gradients. It returns the losses (k,).
    """
    if (perceptron := to_chain(model)) is not None:
        return perceptron.gradient_
    shapes = {name: parameter.shape for name, parameter in model.named_parameters()}
    sizes = [shape.numel() for shape in shapes.values()]

    def one(parameters: list[Tensor], images: Tensor) -> Tensor:
        return functional_call(model, dict(zip(shapes, parameters, strict=True)), (images,))

    def gradient_(flat: Tensor, images: Tensor, labels: Tensor, out: Tensor) -> Tensor:
        pieces = zip(flat.detach().split(sizes, dim=1), shapes.values(), strict=True)
        parameters = [piece.view(-1, *shape).requires_grad_() for piece, shape in pieces]
        logits = vmap(one)(parameters, images)
        sample_losses = F.cross_entropy(logits.flatten(0, 1), labels.flatten(), reduction="none")
        losses = sample_losses.view(labels.shape).mean(1)
        gradients = torch.autograd.grad(losses.sum(), parameters)
        torch.cat([gradient.flatten(1) for gradient in gradients], 1, out=out)
        return losses.detach()

    return gradient_


class Chain:
    """A chain of linear layers with bias after a Flatten; `rectified` says which layers are followed by a ReLU.

    Parameter vectors are (d,) or a stack (k, d), in the order of the model's parameters. Images (..., B, C, H, W) and
    labels (..., B) have the same leading dimensions.
    """

    def __init__(self, layers: list[nn.Linear], rectified: list[bool]) -> None:
        self.rectified = rectified
        self.shapes = [tensor.shape for layer in layers for tensor in (layer.weight, layer.bias)]
        self.sizes = [shape.numel() for shape in self.shapes]

    def pieces(self, flat: Tensor) -> list[Tensor]:
        """Return each layer's weight (..., outputs, inputs) and bias (..., outputs), as views of flat vectors."""
        parts = zip(flat.split(self.sizes, -1), self.shapes, strict=True)
        return [part.view(*flat.shape[:-1], *shape) for part, shape in parts]

    def outputs(self, pieces: list[Tensor], images: Tensor) -> list[Tensor]:
        """Return the first layer's input (..., B, inputs) and every layer's output; the last output is the logits."""
        activations = [images.flatten(-3)]
        for weight, bias, rectified in zip(pieces[::2], pieces[1::2], self.rectified, strict=True):
            if weight.ndim == 2:
                features = torch.addmm(bias, activations[-1], weight.mT)
            else:
                features = torch.baddbmm(bias[:, None], activations[-1], weight.mT)
            activations.append(features.relu_() if rectified else features)
        return activations

    def gradient_(self, flat: Tensor, images: Tensor, labels: Tensor, out: Tensor) -> Tensor:
        """Write the gradient of the mean loss at `flat` (..., d) to `out` (..., d), and return that loss (...)."""
        return self.gradient_of_pieces_(self.pieces(flat), images, labels, self.pieces(out))

    def gradient_of_pieces_(self, pieces: list[Tensor], images: Tensor, labels: Tensor, out: list[Tensor]) -> Tensor:
        """Write the gradient to `out` and return the loss, with parameters and `out` split into layers by `pieces`."""
        features = self.outputs(pieces, images)
        slope, loss = cross_entropy(features[-1], labels)
        for layer in range(len(self.rectified) - 1, -1, -1):
            if self.rectified[layer]:
                slope = torch.ops.aten.threshold_backward(slope, features[layer + 1], 0)
            weight, bias = out[2 * layer : 2 * layer + 2]
            if slope.ndim == 2:
                weight.copy_(slope.mT @ features[layer])
            else:
                weight.copy_((features[layer].mT @ slope).mT)
            torch.sum(slope, -2, out=bias)
            if layer:
                slope = slope @ pieces[2 * layer]
        return loss


def cross_entropy(logits: Tensor, labels: Tensor) -> tuple[Tensor, Tensor]:
    """Return the gradient of the mean cross-entropy in the logits (..., B, classes), and the loss itself (...)."""
    log_probs = F.log_softmax(logits, -1)
    loss_gradient = torch.zeros_like(log_probs).scatter_(-1, labels[..., None], -1 / labels.shape[-1])
    slope = log_softmax_backward(loss_gradient, log_probs, log_probs.ndim - 1, log_probs.dtype)
    if labels.ndim == 1:
        return slope, F.nll_loss(log_probs, labels)
    sample_losses = F.nll_loss(log_probs.flatten(0, -2), labels.flatten(), reduction="none")
    return slope, sample_losses.view(labels.shape).mean(-1)


def to_chain(model: nn.Module) -> Chain | None:
    """Return the model as a `Chain`, or None if it has another structure."""
    first, *layers = model if type(model) is nn.Sequential and len(model) else (model,)
    flattens = isinstance(first, nn.Flatten) and (first.start_dim, first.end_dim) == (1, -1)
    linear: list[nn.Linear] = []
    rectified: list[bool] = []
    for layer in layers:
        if type(layer) is nn.Linear and layer.bias is not None:
            linear.append(layer)
            rectified.append(False)
        elif type(layer) is nn.ReLU and linear:
            rectified[-1] = True
        else:
            return None
    is_plain = sum(parameter.requires_grad for parameter in model.parameters()) == 2 * len(linear)  # none is shared
    is_plain = is_plain and not any(list_hooks(layer, "forward", "forward_pre") for layer in model.modules())
    return Chain(linear, rectified) if flattens and linear and is_plain else None
