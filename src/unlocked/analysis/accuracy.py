"""Judges one run at a paper's own setting by the accuracy that the paper prints for it."""

from unlocked.items.cell import TableCell

DEVIATIONS = 3
# Points within which a value is always met, by the number of published runs. The paper on forward gradients has four.
# A²CiD² has three, with deviations down to 0.01, of which three are no fair band.
NARROWEST_BAND: dict[int | None, float] = {4: 0.0, 3: 0.5}
MET = "met"
MISSED = "missed"
NOT_JUDGED = "not judged"


def find_band(cell: TableCell) -> float:
    """Return the points by which one seed may differ from a published mean: three deviations, or the least band."""
    return max(DEVIATIONS * float(cell.deviation), NARROWEST_BAND[cell.repeats])


def judge_accuracy(percent: float, cell: TableCell) -> str:
    """Return whether one seed meets a published mean."""
    if cell.repeats not in NARROWEST_BAND or not cell.deviation:
        return NOT_JUDGED
    excess = abs(percent - float(cell.value)) - find_band(cell)
    return MET if round(excess, 9) <= 0 else MISSED
