"""Labels runs on the HTML page: briefly by how they differ from their published experiments, and in full."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from unlocked._utils.units import format_fraction, join_words, plural
from unlocked.items.cell import TableCell
from unlocked.papers.run import Run
from unlocked.planning.captions import SIZE, describe_data, name_differences
from unlocked.planning.differences import COPIES, list_differences
from unlocked.report.sources import Sources
from unlocked.settings import flatten
from unlocked.store.checkpoints import count_gradients, describe_progress
from unlocked.vision.networks import NETWORKS

OWN_SETTING = "the paper's own setting"
MOST_NAMED = 2  # differences other than size that a brief label names; more are counted


@dataclass(frozen=True)
class Label:
    """E.g. `unlike the paper: CIFAR-10 (8×8), width 1/8`. The brief one may count what the full one names."""

    brief: str
    full: str


def label_runs(pairs: Sequence[tuple[TableCell, Run]], sources: Sources) -> Label:
    """Return the label of runs, each of which is given with a cell that it stands for."""
    runs = [*{run.id: run for _, run in pairs}.values()]
    settings = {run.id: flatten(run.identity()) | {COPIES: sources.image_copies.get(run.id)} for run in runs}
    differences = [one for cell, run in pairs for one in list_differences(run.paper, cell, settings[run.id])]
    state = [*_describe_state(runs, sources)]
    if not differences:
        text = "; ".join([OWN_SETTING, *state])
        return Label(text, text)
    size = ", ".join(_describe_size({one.setting for one in differences}, runs, sources))
    recipe = [one for one in differences if one.setting not in (*SIZE, COPIES)]
    named = name_differences(runs[0].paper, [recipe])
    count = len({one.setting for one in recipe})
    counted = plural(count, "other setting" if size else "setting") if count > MOST_NAMED else named
    brief, full = ("; ".join(filter(None, [size, words, *state])) for words in (counted, named))
    return Label(f"unlike the paper: {brief}", f"unlike the paper: {full}")


def label_size(runs: Sequence[Run], sources: Sources) -> str:
    """Return data, net and length of runs that stand for no published experiment."""
    if not runs:
        return "no training"
    return "; ".join([", ".join(_describe_size(SIZE, runs, sources)), *_describe_state(runs, sources)])


def _describe_size(named: Collection[str], runs: Sequence[Run], sources: Sources) -> Iterator[str]:
    """Yield the runs' copies of images, and their values of those settings of `SIZE` that are `named`."""
    if any(name.startswith("data.") for name in SIZE if name in named):
        yield describe_data(runs)
    if copies := sorted({sources.image_copies.get(run.id, "") for run in runs} - {""}):
        yield join_words(copies)
    if "model.name" in named:
        nets = (NETWORKS[run["model.name"]] for run in runs)
        yield join_words(dict.fromkeys(net.family or net.title for net in nets))
    if "model.width" in named:
        yield f"width {join_words(map(format_fraction, sorted({run['model.width'] for run in runs})))}"
    if "optim.epochs" in named:
        epochs = sorted({run["optim.epochs"] for run in runs})
        yield f"{join_words(f'{count:g}' for count in epochs)} {'epoch' if epochs == [1] else 'epochs'}"


def _describe_state(runs: Sequence[Run], sources: Sources) -> Iterator[str]:
    """Yield the lower precisions of the runs, and how far the unfinished ones have come."""
    precisions = [run.identity().get("runtime.precision") for run in runs]
    for name in sorted({*filter(None, precisions)}):
        count = precisions.count(name)
        yield f"in {name}" if count == len(runs) else f"{plural(count, 'run')} in {name}"
    entries = ((run, sources.catalogue.look_up(run.id)) for run in runs)
    if begun := [(run, entry.gradients) for run, entry in entries if entry.state == "unfinished"]:
        furthest = max(begun, key=lambda one: one[1] / count_gradients(one[0]))
        yield f"{plural(len(begun), 'unfinished run')} up to {describe_progress(*furthest)}"
