"""Judges one run at a paper's own setting by the accuracy that the paper prints for it."""

from unlocked.items.cell import TableCell

DEVIATIONS = 3
PUBLISHED_RUNS = 4
MET = "met"
MISSED = "missed"
NOT_JUDGED = "not judged"


def judge_accuracy(percent: float, cell: TableCell) -> str:
    """Return whether one seed meets a published mean of four runs: it does within three published deviations."""
    if cell.repeats != PUBLISHED_RUNS or not cell.deviation:
        return NOT_JUDGED
    excess = abs(percent - float(cell.value)) - DEVIATIONS * float(cell.deviation)
    return MET if round(excess, 9) <= 0 else MISSED
