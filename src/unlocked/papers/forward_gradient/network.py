"""Builds and evaluates the net of a run: blocks, auxiliary nets, and separate nets for the guess where needed."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import zip_longest
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from unlocked import registry, seeding
from unlocked.forward_gradient import guesses
from unlocked.forward_gradient.estimator import Estimate, estimate
from unlocked.forward_gradient.guess_states import GuessStates
from unlocked.forward_gradient.guesses import Draw
from unlocked.forward_gradient.passes import copy_if_modified
from unlocked.papers.forward_gradient.settings import ForwardRun
from unlocked.vision import auxiliary, blocks, evaluate
from unlocked.vision.data.splits import Dataset, Split, StreamedSplit
from unlocked.vision.module_state import copy_module
from unlocked.vision.pooling import speed_up_pooling_

EVALUATION_BATCH = 500


class Net(nn.Module):
    """K blocks and K auxiliary nets, the last of which is the classifier.

    `guess_auxiliaries` are K separate, untrained nets for the guess, if the auxiliary nets are trained for the target.
    Otherwise it is None, and the guess comes from `auxiliaries` if it needs any. `probes` are K - 1 further
    auxiliary nets without effect on the others, or None.
    """

    def __init__(
        self,
        blocks: nn.ModuleList,
        auxiliaries: nn.ModuleList,
        guess_auxiliaries: nn.ModuleList | None = None,
        probes: nn.ModuleList | None = None,
    ) -> None:
        super().__init__()
        self.blocks = blocks
        self.auxiliaries = auxiliaries
        self.guess_auxiliaries = guess_auxiliaries
        self.probes = probes
        self.guess_states: GuessStates | None = None

    def forward(self, features: Tensor) -> Tensor:
        """Return the scores of all auxiliary nets, then of the probes: images (N, C, H, W) to (nets, N, classes)."""
        scores = []
        probe_scores = []
        for block, head, probe in zip_longest(self.blocks, self.auxiliaries, self.probes or ()):
            features = block(features)
            scores.append(head(copy_if_modified(head, features)))
            if probe is not None:
                probe_scores.append(probe(features))
        return torch.stack(scores + probe_scores)


def build(run: ForwardRun, data: Dataset) -> Net:
    """Build the net of a run on its device, initialised from the run's seed.

    Blocks, auxiliary nets and guess nets are seeded separately, so methods with the same seed start from the same
    blocks. Probes start as auxiliary nets of their kind do.
    """
    guess_nets = None
    probes = None
    if run.probes:
        probes = build_auxiliaries(run, data, run.probes, run.seed)[:-1]
    if run.method.has_guess_nets:
        guess_nets = build_auxiliaries(run, data, run.heads, seeding.integer(run.seed, "guess auxiliaries"))
    body = _build_blocks(run, data).modules.to(run.runtime.device)
    net = Net(body, build_auxiliaries(run, data, run.heads, run.seed), guess_nets, probes)
    if run.method.of_guess.takes_block:
        net.guess_states = GuessStates(len(body))
    return net


def has_users_code(run: ForwardRun) -> bool:
    """Return whether a part of the net or of the method is a user's plugin."""
    names = {"model": run.model.name, "auxiliary net": run.heads, "guess": run.guess, "target": run.target}
    return any(registry.is_users(kind, name) for kind, name in names.items())


def is_channels_last(run: ForwardRun) -> bool:
    """Return whether the run uses channels_last. Runs with plugins do not, as their code may call `view`."""
    return run.runtime.channels_last and not has_users_code(run)


def build_auxiliaries(run: ForwardRun, data: Dataset, name: str, seed: int) -> nn.ModuleList:
    """Build the auxiliary nets of kind `name` for the run's blocks, and the classifier, on the run's device.

    `seed` is the seed of their initial weights.
    """
    released = run.model.auxiliaries == "as_released"
    options: dict[str, Any] = {"released": released, "width": run.model.auxiliary_width, "size": data.size}
    drawn = auxiliary.build_all(name, _build_blocks(run, data), classes=data.classes, seed=seed, **options)
    return drawn.to(run.runtime.device)


def _build_blocks(run: ForwardRun, data: Dataset) -> blocks.Blocks:
    model = run.model
    seed = run.seed
    options: dict[str, Any] = {"width": model.width, "init": model.init, "stem": model.stem}
    return blocks.build(model.name, channels=data.channels, seed=seed, **options)


def apply_runtime_(net: Net, run: ForwardRun) -> None:
    """Set the memory layout of the net in place, as the run's `runtime` specifies. No name or value changes."""
    if is_channels_last(run):
        net.to(memory_format=torch.channels_last)
        speed_up_pooling_(net)


def redraw_(net: Net, run: ForwardRun, *names: str | int) -> None:
    """Re-initialise the nets of a redrawn guess in place, seeded by the run's seed and `names`.

    For other guesses, nothing changes.
    """
    if run.method.of_guess.redrawn:
        nets = net.auxiliaries if net.guess_auxiliaries is None else net.guess_auxiliaries
        guesses.redraw_(nets, run.seed, *names, init=run.model.init)


def make_noise_generator(run: ForwardRun, *names: str | int) -> torch.Generator:
    """Return the generator of a random guess on the run's device, seeded by the run's seed and `names`."""
    generator = torch.Generator(run.runtime.device)
    return generator.manual_seed(seeding.integer(run.seed, "noise", *names))


def make_noise(run: ForwardRun, *names: str | int) -> Draw:
    """Return the function that draws a random guess, seeded by the run's seed and `names`."""
    return guesses.make_noise_sampler(run.method.distribution, make_noise_generator(run, *names))


def estimate_gradients(
    net: Net, run: ForwardRun, images: Tensor, labels: Tensor, noise: Draw, measure: bool = False, **options: Any
) -> Estimate:
    """Return the estimate of the run's method. Measuring uses the mode `projection`."""
    method = replace(run.method, mode="projection") if measure else run.method
    return estimate(
        net.blocks,
        net.auxiliaries,
        images,
        labels,
        method,
        noise=noise,
        guess_auxiliaries=net.guess_auxiliaries,
        guess_states=net.guess_states.states if net.guess_states else None,
        measure=measure,
        probes=None if measure else net.probes,
        **options,
    )


@contextmanager
def prepared_for_test(net: Net, run: ForwardRun, data: Dataset) -> Iterator[Net]:
    """Yield the net as `copy_for_test` would. Built-in nets are changed and restored, which is faster than a copy."""
    if has_users_code(run):
        yield copy_for_test(net, run, data)
        return
    buffers = [(buffer, buffer.clone()) for buffer in net.buffers()]
    try:
        yield _prepare_test_(net, run, data)
    finally:
        net.train()
        for buffer, before in buffers:
            buffer.copy_(before)


def copy_for_test(net: Net, run: ForwardRun, data: Dataset) -> Net:
    """Return a copy of the net for evaluation, in evaluation mode.

    Its BatchNorm statistics are those that the setting `test_statistics` selects.
    """
    return _prepare_test_(copy_module(net), run, data)


def _prepare_test_(net: Net, run: ForwardRun, data: Dataset) -> Net:
    if run.test_statistics == "recalibrate":
        batches = run.evaluation.recalibration_batches
        size = run.optim.batch_size
        evaluate.recalibrate_(net, data.train, batches=batches, batch_size=size, seed=run.seed)
    return net.eval()


def accuracy_and_loss(net: Net, split: Split | StreamedSplit) -> tuple[Tensor, Tensor]:
    """Return accuracy (0 to 1) and mean cross-entropy (nats) of every block's auxiliary net over a split, (K,) each.

    Those of the probes follow, if there are any. All samples have the same weight, and images are not augmented.
    `net` comes from `copy_for_test`.
    """
    correct = []
    loss = []
    parts = torch.arange(len(split)).split(EVALUATION_BATCH)
    with torch.no_grad(), split.prefetching((indices, None) for indices in parts):
        for indices in parts:
            images, labels = split.batch(indices)
            scores = net(images).float()
            losses = cross_entropy(scores.flatten(0, 1), labels.repeat(len(scores)), reduction="none")
            correct.append((scores.argmax(2) == labels).sum(1))
            loss.append(losses.view(len(scores), -1).sum(1, dtype=torch.float64))
    return torch.stack(correct).sum(0).double() / len(split), sum(loss) / len(split)
