"""Distributes the samples of a data set to workers."""

import numpy as np

from unlocked import seeding
from unlocked.errors import SettingError, choose

PARTITIONS = ("iid", "dirichlet", "label_sorted")
REDRAWS = 100  # attempts to draw a partition in which every worker has a sample
SHARDS = 2  # label-sorted shards that each worker gets


def partition(
    name: str, labels: np.ndarray, workers: int, *, seed: int, concentration: float = 0.3
) -> list[np.ndarray]:
    """Return the sorted indices of each worker's samples. Every worker has at least one sample.

    Args:
        name: The kind of partition.
            `iid`: Every worker has the whole data set; workers only differ in the order in which they draw from it.
            `dirichlet`: The samples of each class are divided among the workers in proportions drawn from a Dirichlet
                distribution (Hsu et al. 2019). Workers have different numbers of samples.
            `label_sorted`: The samples are sorted by label and cut into shards; each worker gets two of them (McMahan
                et al. 2017).
            With the last two, each sample belongs to exactly one worker.
        labels: Integer labels (N,).
        workers: Number of workers.
        seed: Seed of the random draws.
        concentration: Parameter of the Dirichlet distribution. The smaller it is, the more the workers' data differ.

    Raises:
        SettingError: If the kind is unknown, or the samples do not suffice for all workers.
    """
    count = len(labels)
    if choose("partition", name, PARTITIONS) == "iid":
        return [np.arange(count) for _ in range(workers)]
    least = SHARDS if name == "label_sorted" else 1
    if workers * least > count:
        raise SettingError("workers", workers, f"must be at most {count // least} for {count} samples")
    draws = seeding.generator(seed, "partition")
    for _ in range(REDRAWS):
        if name == "dirichlet":
            owner = _dirichlet(labels, workers, concentration, draws)
        else:
            owner = _label_sorted(labels, workers, draws)
        order = np.argsort(owner, kind="stable")
        parts = np.split(order, np.searchsorted(owner[order], np.arange(1, workers)))
        if min(map(len, parts)) > 0:
            return parts
    reason = f"{REDRAWS} partitions left one of {workers} workers without a sample; must be larger, or workers fewer"
    raise SettingError("concentration", concentration, reason)


def _dirichlet(labels: np.ndarray, workers: int, concentration: float, draws: np.random.Generator) -> np.ndarray:
    owner = np.empty(len(labels), np.int64)
    for label in np.unique(labels):
        members = draws.permutation(np.flatnonzero(labels == label))
        shares = draws.dirichlet(np.full(workers, concentration))
        ends = np.round(np.cumsum(shares)[:-1] * len(members))
        # Sample k of the class belongs to the first worker whose share ends after k; the last worker gets the rest.
        owner[members] = np.searchsorted(ends, np.arange(len(members)), side="right")
    return owner


def _label_sorted(labels: np.ndarray, workers: int, draws: np.random.Generator) -> np.ndarray:
    owner = np.empty(len(labels), np.int64)
    shuffled = draws.permutation(len(labels))
    shards = np.array_split(shuffled[np.argsort(labels[shuffled], kind="stable")], SHARDS * workers)
    for position, shard in enumerate(draws.permutation(len(shards))):
        owner[shards[shard]] = position // SHARDS
    return owner
