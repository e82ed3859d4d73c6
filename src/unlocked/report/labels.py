"""Labels runs on the HTML page: briefly by how they differ from their published experiments, and in full."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from unlocked._utils.units import format_fraction, join_words, plural
from unlocked.items.cell import TableCell
from unlocked.papers.run import Run
from unlocked.planning.captions import SIZE, describe_data, name_differences
from unlocked.planning.differences import COPIES, Difference, list_differences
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
    settings = {run.id: flatten(run.identity()) | {COPIES: _find_copies(run, sources)} for run in runs}
    by_pair = [(run, list_differences(run.paper, cell, settings[run.id])) for cell, run in pairs]
    state = [*_describe_state(runs, sources)]
    if not any(differences for _, differences in by_pair):
        return Label(*["; ".join([OWN_SETTING, *state])] * 2)
    resized = {name: [run for run, own in by_pair if any(one.setting == name for one in own)] for name in SIZE}
    size = ", ".join(_describe_size(resized, runs, sources))
    recipe: list[Difference] = [one for _, own in by_pair for one in own if one.setting not in (*SIZE, COPIES)]
    named = name_differences(runs[0].paper, [recipe])
    count = len({one.setting for one in recipe})
    counted = plural(count, "other setting" if size else "setting") if count > MOST_NAMED else named
    brief, full = ("; ".join(filter(None, [size, words, *state])) for words in (counted, named))
    return Label(f"unlike the paper: {brief}", f"unlike the paper: {full}")


def label_size(runs: Sequence[Run], sources: Sources) -> str:
    """Return data, net and length of runs that stand for no published experiment."""
    if not (trained := [run for run in runs if run.network]):
        return "no training"
    size = ", ".join(_describe_size(dict.fromkeys(SIZE, trained), trained, sources))
    return "; ".join([size, *_describe_state(trained, sources)])


def _find_copies(run: Run, sources: Sources) -> str:
    return str(sources.rows[run.id]["data_copies"]) if run.id in sources.altered else ""


def _describe_size(resized: dict[str, list[Run]], runs: Sequence[Run], sources: Sources) -> Iterator[str]:
    """Yield the words for each setting of `SIZE`, given the runs in which it is to be named."""
    if on_other_data := [run for name in SIZE if name.startswith("data.") for run in resized[name]]:
        yield describe_data(on_other_data)
    if copies := sorted({_find_copies(run, sources) for run in runs} - {""}):
        yield join_words(copies)
    if nets := [NETWORKS[run["model.name"]] for run in resized["model.name"]]:
        yield join_words(dict.fromkeys(net.family or net.title for net in nets))
    if widths := sorted({run["model.width"] for run in resized["model.width"]}):
        yield f"width {join_words(map(format_fraction, widths))}"
    if epochs := sorted({run["optim.epochs"] for run in resized["optim.epochs"]}):
        yield f"{join_words(f'{count:g}' for count in epochs)} {'epoch' if epochs == [1] else 'epochs'}"


def _describe_state(runs: Sequence[Run], sources: Sources) -> Iterator[str]:
    """Yield the lower precisions of the runs, and how far the unfinished ones have come."""
    precisions = [run.identity().get("runtime.precision") for run in runs]
    for name in sorted({*filter(None, precisions)}):
        count = precisions.count(name)
        yield f"in {name}" if count == len(runs) else f"{plural(count, 'run')} in {name}"
    catalogue = sources.catalogue
    if begun := [(run, catalogue.look_up(run.id).gradients) for run in runs if run.id in catalogue.unfinished]:
        furthest = max(begun, key=lambda one: one[1] / count_gradients(one[0]))
        yield f"{plural(len(begun), 'unfinished run')} up to {describe_progress(*furthest)}"
