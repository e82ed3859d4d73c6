"""How far our runs are from the published curves and from each other. docs/check.md states the rule."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import pandas as pd

from unlocked.items.frames import Frames
from unlocked.papers.forward_gradient.published_curves import METHOD, QUANTITIES, select_published, smooth_history

TOLERANCE = 3  # times the distance between seeds
FEWEST_SEEDS = 3
AGREES = "agrees"
DIFFERS = "differs"
NOT_JUDGED = "not judged"


def _name_pools(metrics: pd.Series, space: Any) -> pd.Series:
    return metrics.replace("cosine", f"cosine, {space}")


def measure_seeds(frames: Frames) -> dict[tuple[str, int], float]:
    """Return the mean squared difference between two seeds, by pooled quantity and step."""
    parts = []
    for name, settings in frames.runs.to_dict("index").items():
        plotted = select_published(settings)[["metric", "block"]].drop_duplicates()
        ours = smooth_history(frames.history[frames.history["run"] == name], settings.get("space")).merge(plotted)
        method = str([settings.get(key) for key in METHOD])
        parts.append(ours.assign(method=method, pool=_name_pools(ours["metric"], settings.get("space"))))
    if not parts:
        return {}
    spread = pd.concat(parts).groupby(["pool", "step", "method", "block"])["ours"].agg(["var", "count"])
    return dict(2 * spread.loc[spread["count"] >= FEWEST_SEEDS, "var"].groupby(["pool", "step"]).mean())


def pair_points(
    history: pd.DataFrame, settings: Mapping[str, Any], seeds: Mapping[tuple[str, int], float]
) -> pd.DataFrame:
    """Return the published points that a run has reached, with `ours` and the mean squared difference of `seeds`."""
    space = settings.get("space")
    points = select_published(settings).merge(smooth_history(history, space)).sort_values(["step", "curve"])
    keys = zip(_name_pools(points["metric"], space), points["step"], strict=True)
    return points.assign(seeds=np.array([seeds.get(key, np.nan) for key in keys], dtype=float))


def measure_distances(points: pd.DataFrame) -> pd.DataFrame:
    """Return a row with the verdict on each quantity. Points without shipped seeds get a row of their own."""
    rows = []
    for metric in QUANTITIES:
        of_metric = points[points["metric"] == metric]
        for lacks_seeds, part in of_metric.groupby(of_metric["seeds"].isna()):
            distance = np.sqrt(((part["ours"] - part["published"]) ** 2).mean(skipna=False))
            between = np.sqrt(part["seeds"].mean())
            verdict = NOT_JUDGED if lacks_seeds else AGREES if distance <= TOLERANCE * between else DIFFERS
            rows.append((metric, len(part), part["step"].max(), distance, between, verdict))
    return pd.DataFrame(rows, columns=["metric", "points", "step", "distance", "between_seeds", "verdict"])


def judge_run(distances: pd.DataFrame) -> str:
    return next((verdict for verdict in (DIFFERS, AGREES) if verdict in {*distances["verdict"]}), NOT_JUDGED)
