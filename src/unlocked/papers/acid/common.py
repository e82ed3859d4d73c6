"""Builds the network, initial parameters, data streams and optimiser from a run's settings.

The simulator and the process engine both use these functions, so they start from the same state and see the same data.
"""

import torch
from torch import Tensor, nn

from unlocked import optim, registry, seeding
from unlocked.gossip.modules import Modules
from unlocked.gossip.workers import Evaluator, Networks, Streams, flat_parameters
from unlocked.papers.acid.settings import AcidRun
from unlocked.papers.base import Measurement
from unlocked.vision import models
from unlocked.vision.data import Dataset
from unlocked.vision.evaluate import has_batch_norm
from unlocked.vision.partition import partition


def build_model(run: AcidRun, data: Dataset, seed: int | None = None) -> nn.Module:
    """Build the run's network on its device. `seed` determines the initialisation; by default it is the run's seed."""
    shape = {"classes": data.classes, "channels": data.channels, "size": data.size}
    chosen = run.seed if seed is None else seed
    with models.seeded_globally(chosen):  # so that every process draws the same
        model = models.build(run.model.name, **shape, width=run.model.width, seed=chosen).to(run.runtime.device)
    # channels_last makes ResNets a tenth faster on CPUs. Small nets gain nothing from it, and they need the default
    # layout so that several workers can be computed as one batch.
    return model.to(memory_format=torch.channels_last) if has_batch_norm(model) and not has_plugin_model(run) else model


def has_plugin_model(run: AcidRun) -> bool:
    """Return whether the run's network is a user's, which takes none of the fast paths."""
    return registry.is_users("model", run.model.name)


def choose_networks(run: AcidRun) -> type[Networks]:
    """Return the class that computes the workers' gradients."""
    return Modules if has_plugin_model(run) else Networks


def initial_parameters(run: AcidRun, data: Dataset, model: nn.Module) -> Tensor:
    """Return the parameter vector (d,) from which all workers start.

    If the setting `init` is `common`, these are the parameters of `model`, the result of `build_model(run, data)`. If
    it is `mean_of_independent`, they are the mean of one initialisation per worker, as in the released code. This
    divides the norm of the weights by the square root of the number of workers.
    """
    if run.get("init", "common") == "common":
        return flat_parameters(model)
    draws = flat_parameters(model).repeat(run.workers, 1)
    for worker, draw in enumerate(draws):
        seed = seeding.integer(run.seed, "independent initialisation", worker)
        draw.copy_(flat_parameters(build_model(run, data, seed)))
    mean = draws.mean(0)
    del draws, draw
    torch.cuda.empty_cache()  # or small tensors would settle in this large block, and it could never be freed
    return mean


def build_streams(run: AcidRun, data: Dataset) -> Streams:
    """Return the data streams: each worker's part of the training set, and the order in which it draws batches."""
    labels = data.train.labels.cpu().numpy()
    kind = run.data.partition
    parts = partition(kind, labels, run.workers, seed=run.seed, concentration=run.data.concentration)
    return Streams(parts, run.seed, run.optim.batch_size)


def learning_rate(run: AcidRun, step: int) -> float:
    """Return the learning rate after `step` gradients, counted over all workers."""
    settings = run.optim
    if settings.schedule == "constant":
        return settings.lr
    budget = (run.total_gradients, settings.epochs, settings.batch_size, run.workers)
    return settings.lr * optim.large_batch_factor(step, *budget, settings.milestones, settings.warmup_epochs)


def build_sgd(run: AcidRun, model: nn.Module, longest: int, computes: Tensor | None = None) -> optim.Sgd:
    """Return the optimiser, with the learning rate of every step of every worker.

    Args:
        longest: Number of gradients of the fastest worker.
        computes: The worker of each gradient, in order of time. Only given if the learning rate follows the gradients
            of all workers instead of each worker's own.
    """
    rates = [learning_rate(run, k * run.workers) for k in range(longest)]
    worker_rates = None
    if computes is not None:
        steps = [(computes == worker).nonzero().flatten().tolist() for worker in range(run.workers)]
        worker_rates = [[learning_rate(run, step) for step in worker_steps] for worker_steps in steps]
    return optim.Sgd(run.optim.momentum, optim.build_decay_vector(model, run.optim.weight_decay), rates, worker_rates)


def build_evaluator(run: AcidRun, model: nn.Module, data: Dataset) -> Evaluator:
    """Return the evaluator of the averaged model and of single workers. It overwrites the parameters of `model`."""
    batches = run.evaluation.recalibration_batches
    images = run.evaluation.train_limit
    return Evaluator(model, data, run.seed, run.optim.batch_size, run.batch_norm, batches, images)


def measure_loss(run: AcidRun, data: Dataset, losses: Tensor, gradients: int, time: float) -> Measurement:
    """Return the mean of losses, given as (sum, number), without resetting them."""
    loss = optim.pop_mean_loss_(losses.clone())
    epoch = gradients * run.optim.batch_size / len(data.train)
    return Measurement({} if loss is None else {"train_loss": loss}, gradients, epoch, time)
