"""Figures that compare A²CiD² with theory for quadratic problems.

One is about the best strength of the momentum, the other about the largest stable learning rate.
"""

from __future__ import annotations

import itertools

import numpy as np
import pandas as pd

from unlocked._utils.units import format_fraction
from unlocked.gossip import stationary, topology
from unlocked.gossip.momentum import Constants
from unlocked.gossip.stationary import CURVATURES, Problem, Spectrum
from unlocked.items import style
from unlocked.items.context import Context
from unlocked.items.frames import Frames
from unlocked.items.measures import settled
from unlocked.items.output import Canvas, drawn_from
from unlocked.papers.acid.items.comparisons import WEAKER, look_of
from unlocked.papers.acid.items.methods import COLORS, NAMES, color_of_size, reference

CASES = ["optim.lr", "optim.momentum", "quadratic.heterogeneous"]
OTHERS = {(0.005, 0.9): style.ORANGE, (0.05, 0.0): style.PURPLE, (0.005, 0.0): style.SKY}  # by learning rate, momentum
STUDIED = {"distance": "consensus distance / baseline", "loss": "loss difference / baseline"}


def predicted_and_simulated(context: Context) -> pd.DataFrame:
    """Return `STUDIED` by strength, from theory and simulation, and the strength that is best according to theory."""
    frames = context.frames.assign(
        distance=settled(context.frames, "consensus_distance"), loss=settled(context.frames, "loss_difference")
    )
    (workers,) = frames.values("workers")
    (dimension,) = frames.values("quadratic.dimension")
    spectrum = Spectrum.of(topology.build("ring", workers))
    numbers = []
    for (lr, momentum, own_optima), runs in frames.runs.groupby(CASES):
        curve = predicted(spectrum, directions(dimension, lr, momentum, float(own_optima)))
        both = pd.concat([curve.assign(source="theory"), simulated(runs).assign(source="simulation")])
        numbers.append(both.assign(lr=lr, sgd_momentum=momentum, own_optima=own_optima))
    return pd.concat([*numbers, recommended(dimension)])


@drawn_from(predicted_and_simulated)
def strength_theory(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, axes = style.new(1, 3, height=2.6)
    for (lr, momentum), own in numbers.groupby(["lr", "sgd_momentum"]):
        look = {"color": OTHERS.get((lr, momentum), style.GREEN)}
        axes[0].plot([], label=f"learning rate {lr:g}, momentum {momentum:g}", **look)
        for own_optima, case in own.groupby("own_optima"):
            theory, dots = (case[case["source"] == name] for name in ("theory", "simulation"))
            for ax, key in zip(axes, STUDIED, strict=False):
                ax.plot(theory["strength"], theory[key], linestyle="--" if own_optima else "-", **look)
                ax.errorbar(dots["strength"], dots[key], dots[f"{key}_deviation"], fmt="o", ms=3, **look)
        for n, best in own[own["source"] == "recommended"].groupby("workers"):
            axes[2].plot(best["optima"], best["best_strength"], linewidth=1.5 if n == 64 else 0.7, **look)
    for ax, name in zip(axes, STUDIED.values(), strict=False):
        ax.set(xscale="log", xlabel="strength c of A²CiD²", title=name)
        ax.set_ylim(bottom=0)
        ax.axhline(1.0, color=COLORS["baseline"], linewidth=0.8)
    axes[2].set(xscale="log", yscale="log", xlabel="deviation of the optima (noise: 1)", title="best strength c")
    axes[2].axhline(1.0, color=COLORS["acid"], linewidth=0.8)
    for label, line in {"the same optima": "-", "optima of their own": "--"}.items():
        axes[0].plot([], color="0.3", linestyle=line, label=label)
    style.shared_legend(figure, 3)
    return figure


def directions(dimension: int, lr: float, momentum: float, optima: float) -> list[Problem]:
    """Return the directions of the simulated quadratic problem, with evenly spaced curvatures."""
    return [Problem(a, 1.0, optima, lr, momentum) for a in np.linspace(*CURVATURES, dimension).tolist()]


def predicted(spectrum: Spectrum, problems: list[Problem]) -> pd.DataFrame:
    """Compute the theoretical values of `STUDIED` by strength, relative to the baseline.

    The lowest strength, chi2/chi1, is equivalent to the baseline.
    """
    chi1, chi2 = spectrum.chi
    strengths = np.geomspace(chi2 / chi1, 4.0, 13)
    every = [Constants.baseline(), *(Constants.accelerated(chi1, chi2, c) for c in strengths)]
    rows = np.array([stationary.measures(spectrum, constants, problems) for constants in every])
    return pd.DataFrame(rows[1:] / rows[0], columns=list(STUDIED)).assign(strength=strengths)


def simulated(runs: pd.DataFrame) -> pd.DataFrame:
    """Return simulated values of `STUDIED` by strength, relative to the baseline with the same seed.

    These are means and deviations over seeds.
    """
    names = list(STUDIED)
    ratios = runs[names] / reference(runs, runs["method"] == "baseline", [], names)
    groups = ratios.assign(strength=runs["strength"])[runs["method"] == "acid"].groupby("strength")
    means = groups.mean()
    deviations = groups.std().fillna(0.0)
    return means.join(deviations.add_suffix("_deviation")).reset_index()


def recommended(dimension: int) -> pd.DataFrame:
    """Compute the strength with the lowest theoretical loss difference, by the deviation of the workers' optima."""
    spreads = np.geomspace(0.03, 3.0, 7)
    numbers = []
    for n, (lr, momentum) in itertools.product((16, 64), OTHERS):
        spectrum = Spectrum.of(topology.build("ring", n))
        best = [stationary.best_strength(spectrum, directions(dimension, lr, momentum, s)[::10]) for s in spreads]
        values = {"workers": n, "lr": lr, "sgd_momentum": momentum, "optima": spreads, "best_strength": best}
        numbers.append(pd.DataFrame(values).assign(source="recommended"))
    return pd.concat(numbers)


SGD_MOMENTA = {0.9: "-", 0.0: "--"}  # line styles by SGD momentum
STRENGTHS = 2.0 ** np.arange(-6, 3)
# By label: strength of the momentum, None for the baseline.
BY_WORKERS = {NAMES["baseline"]: None, NAMES["acid"]: 1.0, f"{WEAKER}1/4": 1 / 4, f"{WEAKER}1/16": 1 / 16}


MEASURED = {"sharpness": ("at the average", "-"), "worker_sharpness": ("at a worker, its own data", ":")}


def limits(context: Context) -> pd.DataFrame:
    """Compute the largest stable product of learning rate and curvature on rings, and the product in training runs.

    The stable product is computed by number of workers and by strength of the momentum.
    """
    sizes = context.frames.values("workers")
    rows = []
    for workers, momentum in itertools.product(sorted({4, 8, 16, 32, 64, 128, 256, *sizes}), SGD_MOMENTA):
        spectrum = Spectrum.of(topology.build("ring", workers))
        shown = {*BY_WORKERS.values(), *(STRENGTHS if workers in (16, 64) else ())} - {None}
        for strength in (None, *sorted(shown)):
            own = Constants.baseline() if strength is None else Constants.accelerated(*spectrum.chi, strength)
            rows.append((workers, momentum, strength, stationary.stability_limit(spectrum, own, momentum)))
    theory = pd.DataFrame(rows, columns=["workers", "sgd_momentum", "strength", "limit"])
    return pd.concat([theory, in_trainings(context.frames)], ignore_index=True)


def in_trainings(frames: Frames) -> pd.DataFrame:
    """Return the product of learning rate and curvature during training, in the form of `Frames.curves`.

    There is one curve per method and number of workers. Of single workers, the one with the largest product counts.
    """
    history = frames.history
    rates = frames.rows("learning_rate").set_index(["run", "step"])["value"].rename("rate")
    own = history[history["metric"].isin(MEASURED)].join(rates, on=["run", "step"], how="inner")
    most = own.assign(value=own["value"] * own["rate"]).groupby(["run", "step", "metric"], observed=True).max()
    products = most.reset_index().assign(index=-1).drop(columns="rate")
    return Frames(frames.runs, products).curves(list(MEASURED), ["method", "workers"])


@drawn_from(limits)
def stability(numbers: pd.DataFrame, _: Context) -> Canvas:
    figure, (left, middle, right) = style.new(1, 3, height=2.5, sharey=True)
    measured = numbers[numbers["metric"].notna()]
    for momentum, line in SGD_MOMENTA.items():
        own = numbers[numbers["sgd_momentum"] == momentum]
        for label, strength in BY_WORKERS.items():
            chosen = own[own["strength"].isna() if strength is None else own["strength"] == strength]
            look = look_of(label) | {"linestyle": line, "marker": "", "label": label if momentum else None}
            left.plot(chosen["workers"], chosen["limit"], **look)
            if momentum and strength in (None, 1.0):
                limit = chosen.loc[chosen["workers"].isin(measured["workers"]), "limit"].max()
                right.axhline(limit, color=look["color"], linewidth=1.0, linestyle="-.")
        for n in (16, 64):
            curve = own[(own["workers"] == n) & own["strength"].notna()]
            look = {"color": color_of_size(n), "linestyle": line, "label": f"n = {n}" if momentum else None}
            middle.plot(curve["strength"], curve["limit"], **look)
        left.plot([], color="0.3", linestyle=line, label=f"SGD momentum {momentum:g}")
    right.plot([], color="0.3", linestyle="-.", label="largest stable")
    for (method, metric), own in measured.groupby(["method", "metric"]):
        look = {"color": COLORS[method], "linestyle": MEASURED[metric][1], "linewidth": 1.1}
        style.curve(right, own["epoch"], own, look)
    for label, line in MEASURED.values():
        right.plot([], color="0.3", linestyle=line, label=label)
    left.set(xscale="log", xlabel="workers on the ring", ylabel="learning rate × curvature", ylim=(0, None))
    style.log_ticks(left, sorted(numbers["workers"].unique()))
    middle.set(xscale="log", xlabel="strength c of A²CiD²")
    style.log_ticks(middle, ticks := [1 / 64, 1 / 16, 1 / 4, 1, 4])
    middle.set_xticklabels(map(format_fraction, ticks))
    right.set(xlabel="epochs")
    style.panel((left, middle, right), ["largest stable, by workers", "largest stable, by strength", "in trainings"])
    style.shared_legend(figure, 4)
    return figure
