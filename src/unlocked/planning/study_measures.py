"""What a study can put into its table and draw, and the check that its runs record it."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.papers.run import Run

_OF_BOTH = ("test_accuracy", "test_loss", "train_loss")
METRICS = {  # of the whole net, by paper
    "acid": (
        *_OF_BOTH,
        *("average_train_accuracy", "average_train_loss", "worker_train_loss", "learning_rate", "virtual_seconds"),
        *("worker_test_accuracy_mean", "worker_test_accuracy_min", "worker_test_accuracy_max"),
        *("consensus_distance", "consensus_distance_auxiliary", "consensus_distance_stored"),
        *("loss_difference", "disagreement_gauss_newton", "disagreement_hessian"),
    ),
    "forward_gradient": (
        *_OF_BOTH,
        *("best_test_accuracy", "train_accuracy", "recent_loss"),
        *("net_estimate_cosine", "net_estimate_norm_ratio", "net_estimate_relative_error"),
    ),
}
COSTS = ("epochs", "gradients")  # against which curves are drawn, and in which the way to a target is measured
SIMULATED_COSTS = ("time", "communications", "bytes")
TO_TARGET = "_to_target"
RESOURCES = ("step_seconds", "peak_memory")  # of forward gradients


def is_percentage(metric: str) -> bool:
    return "accuracy" in metric


def is_rising(metric: str) -> bool:
    """Return whether larger values of a metric are better."""
    return is_percentage(metric) or "cosine" in metric


def check_measures(
    measures: Collection[str], target: Mapping[str, Any], curves: Mapping[str, Iterable[str]], runs: Collection[Run]
) -> None:
    """Raise `SettingError` for a measure, a target or a curve that these runs do not give."""
    paper = next(iter(runs)).paper
    costs = COSTS + SIMULATED_COSTS * all(run.get("engine") == "virtual" for run in runs)
    resources = RESOURCES * (paper == "forward_gradient")
    for name in measures:
        choose("measures", name, [*METRICS[paper], *(cost + TO_TARGET for cost in costs), *resources])
    if "peak_memory" in measures and any(run["measure.batches"] for run in runs):
        right = "would include the backpropagation that measures cosines: add `measure.batches: 0` to `settings`"
        raise SettingError("measures", "peak_memory", right)
    if len(target) != any(name.endswith(TO_TARGET) for name in measures):
        right = "must be one value, e.g. {test_accuracy: 90}, if a measure ends in _to_target, and else be left out"
        raise SettingError("target", dict(target), right)
    for metric, value in target.items():
        choose("target", metric, METRICS[paper])
        if type(value) not in (int, float) or (is_percentage(metric) and not 1 < value <= 100):
            raise SettingError(f"target.{metric}", value, "must be a number, and an accuracy a percentage above 1")
    for metric, axes in curves.items():
        choose("curves", metric, METRICS[paper])
        for axis in axes:
            choose(f"curves.{metric}", axis, costs)
