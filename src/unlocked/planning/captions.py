"""Writes the beginning of a caption, which says what was trained, and how that differs from what the paper trained."""

from collections.abc import Iterable, Sequence
from typing import Any

from unlocked._utils.units import format_fraction, join_words
from unlocked.items.cell import TableCell
from unlocked.items.networks import describe_network
from unlocked.papers import PAPERS
from unlocked.papers.run import Data, Run
from unlocked.planning.differences import COPIES, Difference, find_nearest, list_differences, read_recipe
from unlocked.settings import flatten
from unlocked.vision import networks
from unlocked.vision.data import DATASETS

NETS = 3  # maximum number of networks named in a caption
# What "ours is ..." says of a run.
SIZE = ("data.name", "data.size", "data.train_limit", "data.validation", "model.name", "model.width", "optim.epochs")
WORDS: dict[str, Any] = {  # for the settings of both papers; the others are in `recipe.yaml`
    COPIES: {"any": "{} of the images"},
    "data.name": "data set {}",
    "data.size": "image size {}",
    "data.train_limit": "limit on training images {}",
    "data.test_limit": "limit on test images {}",
    "data.augmentation": "augmentation {}",
    "model.name": "net {}",
    "model.width": "width {}",
    "optim.epochs": "{} epochs",
    "optim.batch_size": "batch size {}",
    "optim.lr": "learning rate {}",
    "optim.momentum": "SGD momentum {}",
    "optim.weight_decay": "weight decay {}",
    "optim.schedule": {"constant": "a constant learning rate", "proportional": "a schedule shortened with the run"},
    "evaluation.recalibration_batches": "{} batches for BatchNorm's statistics",
}


def describe_training(group: str, runs: Sequence[Run]) -> str:
    """Describe data and nets: `On Fashion-MNIST in place of the paper's data: ResNet-18.`; empty without runs.

    `group` is a paper, or the group of the items about all papers.
    """
    if not runs:
        return ""
    papers = [PAPERS[group]] if group in PAPERS else [*PAPERS.values()]
    whose = "the paper's" if len(papers) == 1 else "the papers'"
    is_theirs = {run["data.name"] for run in runs} <= {name for paper in papers for name in paper.data}
    instead = "" if is_theirs else f" in place of {whose} data"
    nets = dict.fromkeys(describe_network(run.model.name, run.model.width) for run in runs)
    shown = f": {'; '.join(nets)}" if len(nets) <= NETS else ""
    return f"On {describe_data(runs)}{instead}{shown}."


def compare_settings(paper_setting: str, pairs: Sequence[tuple[TableCell, Run]], copies: Iterable[str] = ()) -> str:
    """Say whether runs are the published experiments of their cells, and name all that differs.

    Args:
        paper_setting: The paper's data, net and length in words.
        pairs: Each run with its cell.
        copies: The ids of the runs whose images were not the original ones.
    """
    if not pairs:
        return f"The paper's setting: {paper_setting}."
    runs = [run for _, run in pairs]
    by_run = [list_differences(run.paper, cell, flatten(run.identity())) for cell, run in pairs]
    if not any(by_run):
        are_copies = not {*copies}.isdisjoint(run.id for run in runs)
        return f"In the paper's setting{', but for the copy of the images' * are_copies}: {paper_setting}."
    is_resized = any(one.setting in SIZE for differences in by_run for one in differences)
    first = f"Not the paper's setting, {paper_setting}."
    if is_resized:
        first = f"Not the paper's setting: ours is {_describe_size(runs)}; the paper's is {paper_setting}."
    said = [name for name in SIZE if _is_plain_from_size(name, pairs, by_run)]
    rest = name_differences(runs[0].paper, [[one for one in own if one.setting not in said] for own in by_run])
    return f"{first} Ours {'also ' * is_resized}has: {rest}." if rest else first


def _is_plain_from_size(name: str, pairs: Sequence[tuple[TableCell, Run]], by_run: Sequence[list[Difference]]) -> bool:
    """Return whether "ours is ..." tells a difference. It hides one whose value another cell has in the paper."""
    ours = {one.ours for differences in by_run for one in differences if one.setting == name}
    return ours.isdisjoint(cell.settings[name] for cell, _ in pairs if name in cell.settings)


def describe_run(run: Run, copies: str = "") -> str:
    """Say how a single run differs from the published experiment that is most like it; empty if there is none."""
    if not run.trainer or not (nearest := find_nearest(run.paper, flatten(run.identity()) | {COPIES: copies})):
        return ""
    cell, differences = nearest
    experiment = f"the experiment that is published as {cell.value} in {cell.item.replace('_', ' ')}"
    if differences:
        return f"Not the paper's setting. Unlike {experiment}, it has: {name_differences(run.paper, [differences])}."
    return f"It has the settings of {experiment}."


def name_differences(paper: str, by_run: Sequence[Sequence[Difference]]) -> str:
    """Name the differences of some runs, e.g. `batch size 16 (paper: 128); gradient clipping none (paper: 1)`."""
    by_setting: dict[str, dict[Difference, None]] = {}
    for one in (one for differences in by_run for one in differences):
        by_setting.setdefault(one.setting, {})[one] = None
    words = WORDS | read_recipe(paper)["words"]
    phrases = (
        _name_setting(words.get(name, f"{name} {{}}"), [*differences]) for name, differences in by_setting.items()
    )
    return "; ".join(dict.fromkeys(phrases))


def _name_setting(words: str | dict[Any, str], differences: Sequence[Difference]) -> str:
    ours, published = (
        join_words(dict.fromkeys(_format_value(one.setting, getattr(one, side)) for one in differences))
        for side in ("ours", "published")
    )
    if isinstance(words, str):
        return f"{words.format(ours)} (paper: {published})"
    phrases = (words.get(one.ours, words.get("any", f"{one.setting} {{}}")) for one in differences)
    return join_words(dict.fromkeys(phrases)).format(ours)


def _format_value(setting: str, value: Any) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(f'{entry:.3g}' if isinstance(entry, float) else str(entry) for entry in value)}]"
    if isinstance(value, float):
        return format_fraction(value) if setting.endswith("width") else f"{value:g}"
    return "none" if value is None else str(value).lower() if isinstance(value, bool) else str(value)


def _describe_size(runs: Sequence[Run]) -> str:
    """Return e.g. `CIFAR-10 (8×8), ResNet-18 at width 1/8, 300 epochs`."""
    nets = [run.model for run in runs]
    titles = dict.fromkeys(networks.NETWORKS[net.name].family or networks.NETWORKS[net.name].title for net in nets)
    widths = [format_fraction(width) for width in sorted({net.width for net in nets})]
    width = "" if widths == ["1"] else f" at width {join_words(widths)}"
    pairs = {(describe_data([run]), run["optim.epochs"]) for run in runs}
    epochs = list(dict.fromkeys(epochs for _, epochs in sorted(pairs)))  # in the order of the data sets
    length = f"{join_words(f'{count:g}' for count in epochs)} {'epoch' if epochs == [1] else 'epochs'}"
    return f"{describe_data(runs)}, {join_words(titles)}{width}, {length}"


def note_left_out(count: int) -> str:
    """Return a sentence on the experiments of a figure that have no runs; empty if all have."""
    return f"Not run at this scale: {count} of the paper's experiments." if count else ""


def note_gradients(runs: Sequence[Run]) -> str:
    """Return a sentence on the gradients that runs compute in all. Each rounds them to a multiple of its workers."""
    totals = sorted(run.total_gradients for run in runs)
    if len(totals) < 2:
        return ""
    if totals[-1] - totals[0] < max(run.get("workers", 1) for run in runs):
        return "All runs compute the same total number of gradients."
    return f"The runs compute from {totals[0]} to {totals[-1]} gradients in all."


def describe_data(runs: Iterable[Run]) -> str:
    """Return the titles of the runs' data sets, each with what the runs change in it."""
    return join_words(sorted({_name_data(run.data) for run in runs}))


def _name_data(data: Data) -> str:
    """Return the title of a data set and what the run changes: `CIFAR-10 (16×16, 6250 training images)`."""
    about = DATASETS[data.name]
    changes = []
    if data.size not in (None, about.size):
        changes.append(f"{data.size}×{data.size}")
    if data.train_limit:
        changes.append(f"{data.train_limit} training images")
    if data.validation:
        changes.append(f"tested on {100 * data.validation:g} % of the training images, not on the test set")
    return f"{about.title} ({', '.join(changes)})" if changes else about.title
