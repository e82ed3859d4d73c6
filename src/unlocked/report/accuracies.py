"""Finds the runs of published accuracies at the papers' own setting, shipped or local, and judges each."""

import functools
import math
from collections.abc import Sequence
from dataclasses import dataclass

from unlocked.analysis.accuracy import NOT_JUDGED, judge_accuracy
from unlocked.items.cell import TableCell
from unlocked.papers import PAPERS
from unlocked.papers.acid.items import methods as gossip_methods
from unlocked.papers.forward_gradient.items.names import name_method
from unlocked.planning.captions import name_differences
from unlocked.planning.differences import list_differences
from unlocked.planning.plan import Item, Plan
from unlocked.planning.selection import Selected, select_cells
from unlocked.planning.shipped_files import UNFINISHED
from unlocked.report.sources import Sources
from unlocked.store.checkpoints import count_gradients, describe_progress
from unlocked.store.record import Record
from unlocked.vision.data import DATASETS

FEWEST_EPOCHS = 2  # shorter runs are those of the check, which compares their curves


@dataclass(frozen=True)
class Training:
    """One seed of a published cell, finished or not."""

    item: Item
    cell: TableCell
    record: Record

    @property
    def percent(self) -> float:
        """The last test accuracy; NaN if the run has diverged or was not tested yet."""
        tests = self.record.series("test_accuracy")["value"]
        return math.nan if self.record.diverged or tests.empty else 100 * float(tests.iloc[-1])

    @property
    def accuracy(self) -> str:
        """That accuracy with as many digits as the published one."""
        return f"{self.percent:.{len(self.cell.value.partition('.')[2])}f}"

    @property
    def last_test(self) -> str:
        """When that accuracy was measured, e.g. `epoch 12 of 100`. An unfinished run may have come further."""
        return describe_progress(self.record.run, self.record.series("test_accuracy")["step"].max())

    @functools.cached_property
    def differences(self) -> str:
        """How it differs from the published experiment, in words; empty at the paper's own setting."""
        return name_differences(self.item.paper, [list_differences(self.item.paper, self.cell, self.record.row())])

    @property
    def precision(self) -> str:
        """The run's precision; empty for float32, which the papers have."""
        return str(self.record.run.identity().get("runtime.precision", ""))

    @property
    def is_shown(self) -> bool:
        """Whether its cell shows it, and not the same seed in another precision."""
        return self.record.run_id in self.cell.possible

    @property
    def cost(self) -> str:
        """How long it has trained and on what, e.g. `3.9 min, H200`. That includes compiling, but not loading data."""
        minutes = self.record.seconds / 60
        duration = (
            "not timed" if math.isnan(minutes) else f"{minutes:.1f} min" if minutes < 100 else f"{minutes / 60:.0f} h"
        )
        return f"{duration}, {self.record.device.replace('cpu', 'CPU').replace('NVIDIA ', '')}"

    @property
    def verdict(self) -> str:
        if self.record.unfinished:
            return UNFINISHED
        return NOT_JUDGED if self.differences else judge_accuracy(self.percent, self.cell)

    @property
    def method(self) -> str:
        """The method and net in words."""
        run = self.record.run
        if run.paper == "acid":
            words = [
                gossip_methods.name_method(run["method"], run.get("rate") or math.nan),
                run.get("graph"),
                f"{run['workers']} workers",
            ]
        else:
            words = [name_method(self.record.row()), f"width {run['model.width']:g}"]
        return ", ".join(filter(None, words))

    @property
    def data(self) -> str:
        title = DATASETS[self.record.run["data.name"]].title
        return f"{title}, but with {self.differences}" if self.differences else title


@dataclass(frozen=True)
class Coverage:
    """How many of a paper's published accuracies have no finished run at its own setting, and which to train next."""

    cells: int
    untrained: int
    selection: str  # of the next cell; empty if all are trained
    printed: str
    seconds: float  # of that cell on a GPU, estimated


def measure_coverage(paper: str, on_gpu: Plan, trainings: Sequence[Training]) -> Coverage:
    """Return the coverage of a paper. Its headline is trained first, then the cells in the order of its tables."""
    finished = (one for one in trainings if not (one.record.unfinished or one.differences))
    planned = (on_gpu.items[one.item.name].cells[one.item.cells.index(one.cell)] for one in finished)
    trained = {name for cell in planned for name in cell.possible}  # by the plan's ids, whatever a run's precision

    def list_untrained(words: str) -> list[Selected]:
        return [one for one in select_cells(on_gpu, words) if trained.isdisjoint(one.cell.possible)]

    cells, untrained = len(select_cells(on_gpu, paper)), list_untrained(paper)
    if not untrained:
        return Coverage(cells, 0, "", "", 0.0)
    headline = list_untrained(PAPERS[paper].headline)
    first = (headline or untrained)[0]
    words = PAPERS[paper].headline if headline else first.words
    seconds = on_gpu.possible_runs[first.cell.possible[0]].estimate().seconds
    return Coverage(cells, len(untrained), f"{words} seed=0", first.cell.value, seconds)


def list_accuracy_cells(item: Item) -> list[TableCell]:
    """Return the published accuracies of one of the papers' own tables; none for other items."""
    return [cell for cell in item.cells if cell.metric == "accuracy" and item.config.label]


def _find_cells(sources: Sources) -> dict[str, tuple[Item, TableCell]]:
    """Return for each finished or begun run of a published accuracy the first table that prints it, and its cell."""
    catalogue = sources.catalogue
    begun = catalogue.known
    places: dict[str, tuple[Item, TableCell]] = {}
    for item in sources.plan.items.values():
        for cell in list_accuracy_cells(item):
            names = (name for shown in cell.possible if shown in begun for name in catalogue.list_precisions(shown))
            places |= {name: (item, cell) for name in names if name in begun and name not in places}
    return places


def _is_early(name: str, sources: Sources) -> bool:
    run = sources.plan.possible_runs[name]
    entry = sources.catalogue.look_up(name)
    return entry.state == UNFINISHED and entry.gradients < FEWEST_EPOCHS * count_gradients(run) / run["optim.epochs"]


def list_trainings(sources: Sources) -> list[Training]:
    """Return the runs of the scale `paper` that have come beyond their first epochs, in the order of the tables."""
    places = _find_cells(sources)
    names = [name for name in places if not _is_early(name, sources)]
    return [Training(*places[record.run_id], record) for record in sources.load(names)]
