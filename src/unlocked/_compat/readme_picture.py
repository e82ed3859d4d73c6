"""The picture that earlier releases had in their README."""

from __future__ import annotations

from collections.abc import Mapping

import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from unlocked.analysis import claims
from unlocked.items import style
from unlocked.items.frames import Frames
from unlocked.report.sources import Sources

CURVES = {  # method and rate: label and line style
    ("baseline", 1.0): ("baseline", {"color": style.BLUE}),
    ("baseline", 2.0): ("baseline, twice the rate", {"color": style.BLUE, "linestyle": "--"}),
    ("acid", 1.0): ("A²CiD²", {"color": style.RED}),
}
GAINS = {  # scale, claim and part that measure the effect of A²CiD² on accuracy: label
    ("photographs", "A7", "few"): "ResNet-18, CIFAR-10",
    ("photographs", "A10", "accuracy_mlp"): "perceptron, CIFAR-10",
    ("reduced", "A7", "many"): "ResNet-18",
    ("reduced", "A10", "accuracy_mlp"): "perceptron",
    ("reduced", "A10", "accuracy_conv"): "convolutional net",
    ("reduced", "A10", "accuracy_conv_clipped"): "with clipping",
}
ON_CNN = {"guess": "local", "auxiliary": "cnn"}
GUESSES: Mapping[str, tuple[str, Mapping[str, object]]] = {  # label: colour, and settings of the runs
    "backpropagation": (style.BLACK, {"guess": "global"}),
    "local learning": (style.PURPLE, {"target": "local", **ON_CNN}),
    "local guess, weights": (style.ORANGE, {"target": "global", "space": "weight", **ON_CNN}),
    "local guess, activities": (style.RED, {"target": "global", "space": "activity", **ON_CNN}),
    "noise, weights": (style.SKY, {"guess": "random", "space": "weight"}),
    "noise, activities": (style.GREEN, {"guess": "random", "space": "activity"}),
}


def gains(ax: Axes, verdicts: pd.DataFrame) -> None:
    """Plot the effects of A²CiD² on accuracy with their intervals, a row per network."""
    known = verdicts.dropna(subset="effect").set_index(["scale", "id", "part"])
    shown = {key: label for key, label in GAINS.items() if key in known.index}
    for y, (key, label) in enumerate(shown.items()):
        effect, low, high = (known[name][key] for name in ("effect", "low", "high"))
        ax.errorbar(effect, y, xerr=[[effect - low], [high - effect]], fmt="o", color=style.BLACK, markersize=4)
        ax.annotate(
            label,
            (0, y - 0.2),
            (3 if effect > 0 else -3, 0),
            textcoords="offset points",
            fontsize=7,
            ha="left" if effect > 0 else "right",
        )
    ax.axvline(0, color=style.BLACK, linewidth=0.8)
    ax.set(yticks=[], ylim=(len(shown) - 0.5, -0.9), xlabel="A²CiD² − baseline (percentage points)")
    ax.margins(x=0.45)
    ax.grid(False)


def bars(ax: Axes, blocks: Frames) -> None:
    """Plot test accuracies in percent, with deviations over seeds, for the methods that have runs."""
    accuracies = {label: 100 * blocks.select(**own).column("test_accuracy") for label, (_, own) in GUESSES.items()}
    for y, (label, own) in enumerate((label, own) for label, own in accuracies.items() if len(own)):
        color = GUESSES[label][0]
        ax.barh(y, own.mean(), xerr=own.std(), color=color, height=0.65)
        ax.text(1, y, label, va="center", color="black" if color in (style.SKY, style.ORANGE) else "white", fontsize=7)
    ax.set(yticks=[], xlim=(0, 100), xlabel="test accuracy (%)")
    ax.invert_yaxis()
    ax.grid(False)


def drawn(reduced: Sources, photographs: Sources, blocks: Frames) -> Figure:
    """Return the figure: curves of `photographs`, effects on accuracy at both scales, and accuracies of `blocks`.

    `blocks` are the runs of `photographs` that train forward gradients in 8 blocks.
    """
    curves = photographs.table("acid/doubled_rate.csv")
    both = {one.plan.scale.name: claims.read(one.verdicts) for one in (reduced, photographs)}
    figure, (left, middle, right) = style.new(1, 3, height=2.1)
    distance = curves[curves["metric"] == "consensus_distance"]
    for (method, rate), (label, look) in CURVES.items():
        own = distance[(distance["method"] == method) & (distance["rate"] == rate)]
        style.curve(left, own["epoch"], own, {"label": label, **look})
    left.set(xlabel="epochs", ylabel="consensus distance", yscale="log")
    left.legend(fontsize=6)
    gains(middle, pd.concat([verdicts.assign(scale=name) for name, verdicts in both.items()]))
    bars(right, blocks)
    largest = photographs.plan.scale.plain()["acid"]["largest"]
    titles = [
        f"{largest} workers on a ring, CIFAR-10",
        "effect of A²CiD² on test accuracy",
        "forward gradients, CIFAR-10",
    ]
    style.panel((left, middle, right), titles)
    shown = "Means over seeds with (a) their range, (b) the 95 % interval, (c) the standard deviation"
    style.footer(figure, f"{shown}. (b): Fashion-MNIST unless stated otherwise")
    return figure
