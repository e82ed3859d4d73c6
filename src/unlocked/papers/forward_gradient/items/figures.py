"""Draws the figures of forward gradients that `configs/forward_gradient/items.yaml` lists.

For each figure, one function computes its numbers from the runs, and another one, with `drawn_from`, draws them.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator, NullFormatter

from unlocked.forward_gradient.guesses import get as guess_of
from unlocked.forward_gradient.method import Method
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.output import Canvas, drawn_from
from unlocked.items.style import draw_curves
from unlocked.papers.forward_gradient.items.tables import SPACES, by_method, guess_order


def guesses_in(frames: Frames) -> list[str]:
    """Return the guesses of the runs, in the order of the tables."""
    return [name for name in guess_order() if name in set(frames.runs["guess"])]


def cosines(context: Context) -> pd.DataFrame:
    """Return the cosine of target and guess over the training, by space, guess and block."""
    data = context.frames.completed.curve("cosine", ["space", "guess", "index"])
    data = data.assign(block=lambda rows: rows["index"] + 1)
    order = {name: place for place, name in enumerate(guess_order())}
    data = data.sort_values(["block", "step"]).sort_values("guess", key=lambda names: names.map(order), kind="stable")
    return data.sort_values("space", kind="stable").drop(columns=["metric", "index"])


@drawn_from(cosines)
def alignment(numbers: pd.DataFrame, _: Context) -> Canvas:
    guesses = numbers["guess"].unique()
    blocks = numbers["block"].nunique()
    figure, axes = style.new(2, len(guesses), height=3.2, sharex=True, sharey=True, squeeze=False)
    for (space, title), row in zip(SPACES.items(), axes, strict=True):
        for guess, ax in zip(guesses, row, strict=True):
            ax.set_prop_cycle(color=style.sequence(blocks))
            own = numbers[(numbers["space"] == space) & (numbers["guess"] == guess)]
            for block, data in own.groupby("block"):
                ax.plot(data["epoch"], data["mean"], linewidth=1, label=f"block {block}")
            ax.axhline(0, color="0.6", linewidth=0.6)
            ax.set(xlabel="epochs", ylabel=f"cosine, {title}")
            ax.label_outer()
    for guess, ax in zip(guesses, axes[0], strict=True):
        ax.set_title(f"{guess_of(guess).label} guess")
    style.shared_legend(figure, blocks)
    return figure


def look_of(target: str, guess: str) -> dict[str, Any]:
    """Return label, colour and line width of a method's curve."""
    cell = Method(target, guess)
    return {"label": cell.label, "color": cell.colour, "linewidth": 1.1}


LEARNED = [f"{data}_{metric}" for metric in ("loss", "accuracy") for data in ("train", "test")]


def curves_by_space(context: Context) -> pd.DataFrame:
    """Return losses and accuracies of every method. Methods without a guess are in both spaces."""
    frames = by_method(context.frames)
    found = {space: frames.select(space=[space, None]).curves(LEARNED, ["target", "guess"]) for space in SPACES}
    return pd.concat([own.assign(space=space) for space, own in found.items()])


@drawn_from(curves_by_space)
def learning_curves(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(2, len(LEARNED), height=3.4, sharex=True, sharey="col")
    for row, (space, title) in zip(axes, SPACES.items(), strict=True):
        panels = [(ax, metric, "epoch") for ax, metric in zip(row, LEARNED, strict=True)]
        draw_curves(numbers[numbers["space"] == space], panels, ["target", "guess"], look_of)
        row[0].set_ylabel(f"guess in the {title}")
    for ax, metric in zip(axes[0], LEARNED, strict=True):
        unit = " (nats)" if "loss" in metric else " (%)"
        ax.set_title(metric.replace("train_", "training ").replace("_", " ") + unit)
        if "loss" in metric:
            ax.set_yscale("log")
    for pair in axes[0, :2], axes[0, 2:]:  # same limits for training and test, which are side by side
        ends = [end for ax in pair for end in ax.get_ylim()]
        for ax in pair:
            ax.set_ylim(min(ends), max(ends))
    style.percent(*axes[:, 2:].flat)
    for ax in axes[1]:
        ax.set_xlabel("epochs")
        ax.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10]))
    style.shared_legend(figure, len(axes[0, 0].lines))
    return figure


# Title, and the value for a perfect guess, or 0 if there is none. The last metric has one value per block, the others
# have quantiles.
NORMS = {
    "coefficient": ("coefficient c", 0),
    "norm_ratio": ("‖guess‖ / ‖target‖", 1),
    "estimate_norm_ratio": ("‖estimate‖ / ‖gradient‖", 1),
}


def norms_by_block(context: Context) -> pd.DataFrame:
    """Return the quantiles of `NORMS` by block, guess and space."""
    frames = context.frames
    return pd.concat(
        quantiles(frames.select(guess=guess, space=space), metric).assign(metric=metric, space=space, guess=guess)
        for space in SPACES
        for guess in guesses_in(frames)
        for metric in NORMS
    )


@drawn_from(norms_by_block)
def norms(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(2, len(NORMS), height=3.6, sharex=True, sharey="col")
    guesses = list(numbers["guess"].unique())
    for row, (space, title) in zip(axes, SPACES.items(), strict=True):
        for ax, metric in zip(row, NORMS, strict=True):
            for guess in guesses:
                own = numbers[(numbers[["metric", "space", "guess"]] == [metric, space, guess]).all(axis=1)]
                draw_quantiles(ax, own, guesses.index(guess) - (len(guesses) - 1) / 2, guess)
        row[0].set_ylabel(f"guess in the {title}")
    for ax, (title, usual) in zip(axes[0], NORMS.values(), strict=True):
        ax.set(title=title)
        ax.set_yscale(**{"value": "log"} if usual else {"value": "symlog", "linthresh": 1e-2})
    for ax, (_title, usual) in zip(axes.flat, [*NORMS.values()] * 2, strict=True):
        ax.axhline(usual, color="0.6", linewidth=0.6, zorder=0)
    for ax in axes[1]:
        ax.set(xlabel="block", xticks=sorted(numbers["block"].unique()))
    style.shared_legend(figure, len(guesses))
    return figure


def draw_quantiles(ax: Axes, data: pd.DataFrame, shift: float, guess: str) -> None:
    """Draw the medians by block, with bars between the outer quantiles if there are any."""
    x = data["block"] + 0.19 * shift
    look = dict[str, Any](color=guess_of(guess).colour)
    ax.vlines(x, data["q10"], data["q90"], linewidth=0.9, alpha=0.5, **look)
    ax.plot(x, data["q50"], "o", markersize=2.4, label=f"{guess_of(guess).label} guess", **look)


def quantiles(frames: Frames, metric: str) -> pd.DataFrame:
    """Return the quantiles q10, q50 and q90 of a metric by block at the end of training, averaged over runs.

    If a metric has only one value per block, it is returned as q50.
    """
    several = f"{metric}_q50" in set(frames.history["metric"])
    names = {q: f"{metric}_{q}" for q in ("q10", "q50", "q90")} if several else {"q50": metric}
    data = pd.DataFrame(
        {q: frames.by_index(name)["mean"] for q, name in names.items()}, columns=["q10", "q50", "q90"], dtype=float
    )
    return data.assign(block=data.index + 1)


def accuracies_by_width(context: Context) -> pd.DataFrame:
    """Return the test accuracy of every method by width: mean and range over seeds."""
    runs = by_method(context.frames.completed).runs.rename(columns={"model.width": "width"})
    groups = runs.groupby(["target", "guess", "space", "width"], dropna=False, sort=False)["test_accuracy"]
    return groups.agg(mean="mean", low="min", high="max", runs="count").reset_index()


@drawn_from(accuracies_by_width)
def width(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, ax = style.new(width=style.COLUMN, height=2.4)
    for (target, guess, space), own in numbers.groupby(["target", "guess", "space"], dropna=False, sort=False):
        own = own.sort_values("width")
        look = look_of(target, guess) | {"linestyle": "--" if space == "weight" else "-"}
        if space in SPACES:
            look["label"] += f", {SPACES[space]}"
        spread = own["mean"] - own["low"], own["high"] - own["mean"]
        ax.errorbar(own["width"], own["mean"], spread, marker="o", markersize=2.6, **look)
    ax.set_xscale("log", base=2)
    style.log_ticks(ax, sorted(numbers["width"].unique()))
    ax.set(xlabel="width (factor on the channels)", ylabel="test accuracy (%)")
    style.percent(ax)
    style.shared_legend(figure, 2)
    return figure


ERROR_SPACES = {
    "activity": ("activities", style.ORANGE),
    "weight": ("weights", style.BLUE),
    "weight_per_sample": ("weights, per sample", style.GREEN),
}
GUESSES = {"random": "-", "local": "--"}


def error_panels(frames: Frames) -> dict[str, pd.DataFrame]:
    """Return the numbers of each panel: values at the end of training, averaged over seeds.

    The columns are guess, of (the space), space (the label in the CSV file), x, value, and chance: the cosine that is
    expected of random guesses, given their expected error.
    """
    rows = frames.parts("measure", "guess", "of", "count").sort_values("step", kind="stable")
    rows = rows.groupby(["run", "metric", "index"]).tail(1).join(frames.runs["model.width"].rename("width"), on="run")
    places = ["run", "of", "index"]
    guessed = rows["guess"].isin(GUESSES)
    sizes = rows[rows["measure"] == "dimension"].set_index(["run", "guess", "index"])["value"].rename("x")
    errors = rows[rows["measure"] == "expected_error"].set_index(places)["value"].rename("error")
    rows = rows[guessed].sort_values(["of", "guess"], ascending=[True, False], kind="stable").join(errors, on=places)
    rows = rows.assign(count=rows["count"].fillna("1").astype(int), space=rows["of"], block=rows["index"])
    rows["chance"] = (1 / np.sqrt(1 + rows["error"] ** 2 / rows["count"])).where(rows["guess"] == "random")
    main = rows[rows["width"] == rows["width"].max()]
    by = ["guess", "of", "space", "x"]
    cosine = main[main["measure"] == "error_cosine"].assign(x=main["count"])
    cosine["space"] += cosine["guess"].map({"random": "", "local": ", local guess"})
    shown = (main["measure"] + main["guess"]).isin(["relative_errorlocal", "expected_errorrandom"])
    error = main[shown].assign(x=main["block"] + 1, space=main["guess"] + "/" + main["of"], chance=np.nan)
    single = rows[rows["metric"].str.fullmatch("error_cosine/random/.*/1")].join(sizes, on=places)
    single["value"] = single["value"].abs()
    panels = {"tangents": (cosine, by), "dimension": (single, [*by[:3], "width", "block", "x"]), "block": (error, by)}
    return {
        panel: own.groupby(keys, sort=False)[["value", "chance"]].mean().reset_index().assign(panel=panel)
        for panel, (own, keys) in panels.items()
    }


@drawn_from(lambda context: pd.concat(error_panels(context.frames.completed).values()))
def estimator_error(numbers: pd.DataFrame, context: Context) -> Canvas:
    panels = dict(list(numbers.groupby("panel", sort=False)))
    largest = context.frames.values("model.width")[-1]
    figure, axes = style.new(1, 3, height=2.3)
    for ax, (panel, data) in zip(axes, panels.items(), strict=True):
        for (space, guess), own in data.groupby(["of", "guess"]):
            look = {"color": ERROR_SPACES[space][1], "linestyle": "" if panel == "dimension" else GUESSES[guess]}
            if panel == "tangents" and guess == "local":
                ax.axhline(own["value"].item(), linewidth=1, **look)
            else:
                ax.plot(own["x"], own["value"], marker="o", markersize=2.3, **look)
            chance = own.groupby("x")["chance"].mean().dropna()
            ax.plot(chance.index, chance, linewidth=0.8, **look | {"linestyle": ":"})
    counts = sorted(set(panels["tangents"]["x"]))
    axes[0].set(xlabel="random guesses averaged", ylabel="cosine to the gradient", xscale="log", yscale="log")
    axes[1].set(xlabel="dimension of the guess", ylabel="absolute cosine", xscale="log", yscale="log")
    axes[2].set(xlabel="block", ylabel="relative error", yscale="log")
    style.log_ticks(axes[0], counts[:: 1 + (len(counts) > 5)])
    axes[0].yaxis.set_minor_formatter(NullFormatter())
    axes[2].xaxis.set_major_locator(MaxNLocator(integer=True))
    style.panel(axes, [f"random guesses, width {largest:g}", "dimension", f"by block, width {largest:g}"])
    for name, color in ERROR_SPACES.values():
        axes[0].plot([], color=color, label=name)
    for guess, dash in GUESSES.items():
        axes[0].plot([], color="0.3", linestyle=dash, label=f"{guess} guess")
    axes[0].plot([], color="0.3", linestyle=":", label="expected of random guesses")
    style.shared_legend(figure, 3)
    return figure


def alignments(context: Context) -> pd.DataFrame:
    """Return the cosine of the target and every guess by block, before and after a training with the local guess."""
    rows = context.frames.completed.parts("measure", "guess", "of", "count")
    rows = rows[rows["measure"] == "alignment"].assign(block=rows["index"] + 1)
    groups = rows.assign(when=np.where(rows["step"] > 0, "end", "start")).groupby(["of", "guess", "when", "block"])
    return groups["value"].agg(mean="mean", low="min", high="max", runs="count").reset_index()


@drawn_from(alignments)
def alignment_same_weights(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, 2, height=2.2, sharex=True, sharey=True)
    for ax, of in zip(axes, SPACES, strict=True):
        for (guess, when), own in numbers[numbers["of"] == of].groupby(["guess", "when"]):
            look = {"color": guess_of(guess).colour, "linestyle": {"start": ":", "end": "-"}[when]}
            label = f"{guess_of(guess).label} guess" if when == "end" else None
            style.curve(ax, own["block"], own, {"marker": "o", "markersize": 2.3, "label": label, **look})
        ax.axhline(0, color="0.6", linewidth=0.6)
        ax.set(xlabel="block", ylabel="cosine of target and guess")
        ax.label_outer()
    axes[0].plot([], color="0.3", linestyle=":", label="before the training")
    style.panel(axes, [*SPACES.values()])
    style.shared_legend(figure, 5)
    return figure


RATE_PANELS = {"none": "no guess", "activity": "guess in the activities", "weight": "guess in the weights"}


def rate_look(target: str, guess: str, space: str, averaged: bool) -> dict[str, Any]:
    """Return the look of a method's curve over learning rates.

    Its colour shows the guess, its line style the target and the kind of coefficient.
    """
    look = look_of(target, guess)
    if space == "weight" and not averaged:
        return look | {"linestyle": ":", "label": f"{look['label']}, per sample"}
    if target == "local" and guess != "local":
        return look | {"linestyle": "--", "label": f"{look['label']}, local target"}
    return look


BY_RATE = ["target", "guess", "space", "averaged", "optim.lr"]


def accuracies_by_rate(context: Context) -> pd.DataFrame:
    """Return test and training accuracy of every method by learning rate."""
    frames = by_method(context.frames)
    known = {name: frames.column(name).astype(object).fillna("none") for name in ("space", "averaged")}
    return frames.assign(**known).summary(["method", *BY_RATE], "test_accuracy", "train_accuracy")


@drawn_from(accuracies_by_rate)
def learning_rate(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, len(RATE_PANELS), height=2.3, sharey=True)
    for ax, (space, title) in zip(axes, RATE_PANELS.items(), strict=True):
        chosen = numbers[numbers["space"] == space]
        for (target, guess, _, averaged), own in chosen.groupby(BY_RATE[:-1], sort=False):
            own = own.sort_values("optim.lr")
            look = {"marker": "o", "markersize": 2.5, "elinewidth": 0.6}
            look |= rate_look(target, guess, space, str(averaged) == "True")
            ax.errorbar(own["optim.lr"], 100 * own["test_accuracy"], 100 * own["test_accuracy_deviation"], **look)
        ax.set(xscale="log", title=title, xlabel="learning rate")
        style.log_ticks(ax, sorted(chosen["optim.lr"].unique()))
    axes[0].set_ylabel("test accuracy (%)")
    style.shared_legend(figure, 4)
    return figure


COSTS = {
    "forward": ("forward pass", style.BLACK),
    "jvp": ("Jacobian-vector product", style.RED),
    "tangents": ("exact per sample, eight products at a time", style.GREEN),
    "backpropagation": ("backpropagation", style.BLUE),
}


def costs_by_block(context: Context) -> pd.DataFrame:
    """Return time (seconds) and memory (bytes) from every block's input to the loss: mean and range over runs."""
    rows = context.frames.parts("measure", "case", "block")
    rows["block"] = rows["block"].astype(int) + 1
    return rows.groupby(["measure", "case", "block"])["value"].agg(["mean", "min", "max"]).reset_index()


@drawn_from(costs_by_block)
def forward_mode_cost(numbers: pd.DataFrame, context: Context) -> Canvas:
    costs = numbers.set_index(["measure", "case", "block"])[["mean", "min", "max"]]
    figure, axes = style.new(1, 2, height=2.2)
    for ax, measure, whole in zip(axes, ("seconds", "bytes"), ("forward", "backpropagation"), strict=True):
        for case, (name, color) in COSTS.items():
            if (measure, case, 1) in costs.index:  # `tangents` is not timed
                data = costs.loc[measure, case] / costs.loc[(measure, whole, 1), "mean"]
                look = {"color": color, "marker": "o", "markersize": 3, "label": name}
                style.curve(ax, data.index, data.rename(columns={"min": "low", "max": "high"}), look)
    axes[0].set(xlabel="from block", ylabel="time / forward pass from block 1", ylim=(0, None))
    axes[1].set(xlabel="from block", ylabel="peak memory / backpropagation", ylim=(0, None))
    run = context.frames.runs.iloc[0]
    style.panel(axes, [f"time, width {run['model.width']:g}, batch {run['optim.batch_size']}", "memory"])
    style.shared_legend(figure, 2)
    return figure


COUPLING = {
    "batch_statistics": ("BatchNorm, batch statistics", style.RED),
    "running_statistics": ("BatchNorm, running statistics", style.BLUE),
    "group_norm": ("GroupNorm", style.GREEN),
}


def coupling_errors(context: Context) -> pd.DataFrame:
    """Return the errors of a single Jacobian-vector product by block and normalisation.

    There are errors of the samples' coefficients, and of their sum over the batch.
    """
    return pd.concat(
        data.assign(block=data.index + 1, metric=metric, case=case)
        for case in COUPLING
        for metric in ("per_sample_error", "batch_level_error")
        for data in [context.frames.by_index(f"{metric}/{case}")]
    )


@drawn_from(coupling_errors)
def batchnorm_coupling(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, 2, height=2.2, sharey=True)
    # curves have different widths, so that identical ones are all visible
    for wide, (case, (name, color)) in zip((3.5, 2.2, 1.0), COUPLING.items(), strict=True):
        for ax, metric in zip(axes, ("per_sample_error", "batch_level_error"), strict=True):
            own = numbers[(numbers["metric"] == metric) & (numbers["case"] == case)]
            look = {"color": color}
            ax.plot(own["block"], own["mean"], linewidth=wide, marker="o", markersize=2 + wide, label=name, **look)
            ax.set(xlabel="block", yscale="log")
    axes[0].set_ylabel("relative error of one pass")
    style.panel(axes, ["coefficients of samples", "their sum over the batch"])
    style.shared_legend(figure, 3)
    return figure
