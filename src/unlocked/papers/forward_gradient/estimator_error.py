"""Compares the estimates of all guesses with the true gradient, at the same weights.

The name of a metric says what is compared, as `metric/guess/space`. Its values are a list with one entry per block.
"""

from typing import Any

import torch
from torch import Tensor

from unlocked import seeding
from unlocked.forward_gradient import passes
from unlocked.forward_gradient.estimator import Estimate, estimate
from unlocked.forward_gradient.method import Method
from unlocked.papers.base import Measurement
from unlocked.papers.forward_gradient import network
from unlocked.papers.forward_gradient import study_settings as settings
from unlocked.papers.forward_gradient.network import Net
from unlocked.papers.forward_gradient.training import ForwardTraining
from unlocked.vision.data.splits import Dataset

SPACES = {"weight": ("weight", True), "weight_per_sample": ("weight", False), "activity": ("activity", False)}
Metrics = dict[str, Any]
DRAWS = 64  # random guesses in the activities over which the error is averaged
MAX_PER_SAMPLE_DRAWS = 4  # limit on random guesses in every sample's weights, which are slow to draw


class EstimatorError(ForwardTraining):
    """Trains with the local guess, and compares the estimates of all guesses at the start and at the end.

    The auxiliary nets are untrained at the start, and trained at the end.
    """

    run: settings.EstimatorError

    def measure(self, spans: int) -> Measurement:
        measurement = super().measure(spans)
        if spans in (0, self.spans):
            measurement.metrics.update(Comparison(self.run, self.data, self.net, measurement.step).metrics())
        return measurement


class Comparison:
    """Compares estimates of the global target on one batch, at the current weights of `net`.

    `metrics` returns, for every block but the last:

    - `alignment/<guess>/<space>`: cosine between target and guess, averaged over coefficients.
    - `error_cosine/<guess>/<space>` and `relative_error/<guess>/<space>`: cosine and relative error between estimate
      and true gradient, for guesses from auxiliary nets.
    - `error_cosine/random/<space>/<number>` and `relative_error/random/<space>/<number>`: the same for the mean over 1,
      2, 4, ... random guesses.
    - `expected_error/random/<space>`: root mean square of the relative error of one random guess.
    - `dimension/<space>`: number of values in a guess, i.e. in all weights of a block, or in one sample's output.
    """

    def __init__(self, run: settings.EstimatorError, data: Dataset, net: Net, step: int) -> None:
        self.run = run
        self.net = net
        self.step = step
        order = seeding.generator(run.seed, "study").permutation(len(data.train))
        self.batch = data.train.batch(order[: run.optim.batch_size])  # not augmented
        ntk_seed = seeding.integer(run.seed, "ntk of the error study", step)
        self.heads = {
            "local": net.auxiliaries,
            "ntk": network.build_auxiliaries(run, data, run.auxiliary, ntk_seed),
            "fixed_ntk": network.build_auxiliaries(run, data, run.auxiliary, run.seed),  # initial weights of `net`
        }
        self.truth = self.estimate("global").gradients

    def estimate(
        self,
        guess: str,
        space: str = "weight",
        number: int = 0,
        *,
        measure: bool = False,
        normalise: bool | None = None,
    ) -> Estimate:
        """Return the estimate of a guess. For random guesses, `number` selects the noise."""
        kind, averaged = SPACES[space]
        return estimate(
            self.net.blocks,
            self.heads.get(guess, self.net.auxiliaries),
            *self.batch,
            Method("global", guess, kind, averaged=averaged, normalise=normalise),
            generator=network.make_noise_generator(self.run, "error study", self.step, number),
            measure=measure,
        )

    def metrics(self) -> Metrics:
        """Return all metrics."""
        parameters = [sum(p.numel() for p in block.parameters()) for block in self.net.blocks[:-1]]
        outputs = [features[0].numel() for features in passes.compute_block_inputs(self.net.blocks, self.batch[0])[1:]]
        metrics: Metrics = {f"dimension/{name}": outputs if name == "activity" else parameters for name in SPACES}
        for space in SPACES:
            for guess in self.heads:
                estimate = self.estimate(guess, space, measure=True)
                metrics |= list_cosines(f"{guess}/{space}", estimate) | compare(
                    f"{guess}/{space}", estimate.gradients, self.truth
                )
            metrics |= self.measure_random_guesses(space)
        return metrics

    def measure_random_guesses(self, space: str) -> Metrics:
        """Return the metrics of random guesses in a space."""
        metrics = list_cosines(f"random/{space}", self.estimate("random", space, 1, measure=True))
        squares = []
        total: dict[str, Tensor] = {}
        tangents = min(self.run.tangents, MAX_PER_SAMPLE_DRAWS) if space == "weight_per_sample" else self.run.tangents
        for number in range(1, (max(tangents, DRAWS) if space == "activity" else tangents) + 1):
            estimate = self.estimate("random", space, number).gradients
            squares.append(compare("", estimate, self.truth)["relative_error/"])
            total = {key: total[key] + value if total else value for key, value in estimate.items()}
            if number <= tangents and number & (number - 1) == 0:
                mean = {key: value / number for key, value in total.items()}
                metrics |= compare(f"random/{space}/{number}", mean, self.truth)
        squared_error = (
            torch.tensor(squares).square().mean(0) if space == "activity" else self.compute_expected_error(space)
        )
        return metrics | {f"expected_error/random/{space}": squared_error.sqrt().tolist()}

    def compute_expected_error(self, space: str) -> Tensor:
        """Return the mean squared relative error of one random guess in the weights, with one value per block.

        For a Gaussian guess v in d dimensions, `E‖<T, v> v - T‖²` is `(d + 1) ‖T‖²`, because the estimate is unbiased
        and `E <T, v>² ‖v‖²` is `(d + 2) ‖T‖²`. Each coefficient has an independent guess, so the errors add up.
        """
        squares = self.estimate("global", space, normalise=False).coefficients  # <T, T>
        relative = []
        for block, shapes in enumerate(map(dict, (b.named_parameters() for b in self.net.blocks[:-1]))):
            error = sum(((p.numel() + 1) * squares[f"blocks.{block}.{name}"]).sum() for name, p in shapes.items())
            relative.append(error / sum(self.truth[f"blocks.{block}.{name}"].square().sum() for name in shapes))
        return torch.stack(relative)


def list_cosines(case: str, estimate: Estimate) -> Metrics:
    """Return the cosine of target and guess for every block but the last."""
    return {f"alignment/{case}": [estimate.measures["cosine", block] for block in range(len(estimate.losses) - 1)]}


def compare(case: str, gradients: dict[str, Tensor], truth: dict[str, Tensor]) -> Metrics:
    """Return cosine and relative error between estimated and true gradients, for every block but the last.

    All tensors of a block are joined.
    """
    cosine = []
    error = []
    for block in range(len({name.split(".")[1] for name in truth if name.startswith("blocks.")}) - 1):
        names = [name for name in truth if name.startswith(f"blocks.{block}.")]
        estimated, true = (torch.cat([side[name].flatten() for name in names]) for side in (gradients, truth))
        cosine.append(float(torch.cosine_similarity(estimated, true, dim=0)))
        error.append(float((estimated - true).norm() / true.norm()))
    return {f"error_cosine/{case}": cosine, f"relative_error/{case}": error}
