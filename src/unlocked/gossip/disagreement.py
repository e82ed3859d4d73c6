"""Measures how much the loss increases because the workers' parameters differ.

Let d_i = x_i - x_mean be the difference of worker i from the average, and H the Hessian of the training loss at the
average. To second order, the mean loss of the workers exceeds the loss of their average by `1/(2n) sum_i d_i^T H d_i`;
there is no first-order term because the d_i sum to zero. So the same distance from the average costs much if the
workers differ in directions in which the loss is curved, and little if it is flat there. The Gauss-Newton part G of H
leaves out the curvature of the network itself.
"""

import copy
from collections.abc import Callable, Iterable, Sequence

import torch
from torch import Tensor, nn
from torch.func import functional_call, jvp
from torch.nn.functional import cross_entropy

from unlocked._utils.torch_internals import BatchNorm
from unlocked.gossip.workers import split_like

Batch = tuple[Tensor, Tensor]  # images (B, C, H, W) and labels (B,)


class Disagreement:
    """Measures parameter vectors (d,) of `model` on fixed batches.

    BatchNorm takes its statistics from each batch, as in training, so that the loss depends on the parameters alone.
    """

    def __init__(self, model: nn.Module, batches: Sequence[Batch]) -> None:
        self.model = copy.deepcopy(model).train()
        self.batches = batches
        for module in self.model.modules():
            if isinstance(module, BatchNorm):
                module.track_running_stats = False
        self.parameters = dict(self.model.named_parameters())

    def logits(self, images: Tensor) -> Callable[[Tensor], Tensor]:
        """Return the function from a parameter vector (d,) to the network's logits (B, classes) for `images`."""

        def function(flat: Tensor) -> Tensor:
            pieces = split_like(flat, list(self.parameters.values()))
            return functional_call(self.model, dict(zip(self.parameters, pieces, strict=True)), (images,))

        return function

    def measure(self, mean: Tensor, vectors: Iterable[Tensor]) -> dict[str, float]:
        """Return metrics of the workers with parameters `vectors`, whose average is `mean`.

        - `worker_train_loss`: the mean loss of the workers
        - `loss_difference`: how much that exceeds the loss of the average
        - `disagreement_hessian`, `disagreement_gauss_newton`: half the mean of `d^T H d` and of `d^T G d`, which
          approximate `loss_difference` to second order
        """
        slopes = [self.differentiate_loss(mean, batch) for batch in self.batches]
        rows = torch.stack([self._measure_worker(mean, vector, slopes) for vector in vectors])
        loss, hessian, gauss_newton = rows.mean(0).tolist()
        names = ("worker_train_loss", "disagreement_hessian", "disagreement_gauss_newton", "loss_difference")
        loss_of_mean = sum(float(value) for _, value, _ in slopes) / len(slopes)
        return dict(zip(names, (loss, hessian, gauss_newton, loss - loss_of_mean), strict=True))

    def differentiate_loss(self, mean: Tensor, batch: Batch) -> tuple[Tensor, Tensor, Tensor]:
        """Return a copy of `mean`, a batch's loss there, and its gradient, which can be differentiated again."""
        at = mean.detach().clone().requires_grad_()
        loss = cross_entropy(self.logits(batch[0])(at), batch[1])
        return at, loss.detach(), torch.autograd.grad(loss, at, create_graph=True)[0]

    def _measure_worker(self, mean: Tensor, vector: Tensor, slopes: Sequence[tuple[Tensor, Tensor, Tensor]]) -> Tensor:
        """Return one worker's loss and half of its `d^T H d` and `d^T G d`, as the mean over batches; float64 (3,)."""
        total = torch.zeros(3, dtype=torch.float64)
        offset = vector - mean
        for (images, labels), (at, _, gradient) in zip(self.batches, slopes, strict=True):
            logits = self.logits(images)
            with torch.no_grad():
                loss = cross_entropy(logits(vector), labels)
                logits, logit_change = jvp(logits, (mean,), (offset,))
            (product,) = torch.autograd.grad(gradient, at, offset, retain_graph=True)  # H d
            total += (
                torch.stack([loss, product @ offset / 2, gauss_newton_form(logits, logit_change) / 2]).double().cpu()
            )
        return total / len(self.batches)


def gauss_newton_form(logits: Tensor, logit_change: Tensor) -> Tensor:
    """Return `d^T G d`: the mean over samples of the variance of `logit_change` under the predicted probabilities.

    `logit_change` (B, classes) is J d, where J is the Jacobian of the logits `logits` (B, classes).
    """
    probability = logits.softmax(1)
    return ((probability * logit_change.square()).sum(1) - (probability * logit_change).sum(1).square()).mean()
