"""Tells the files that a study has written from a user's of the same names, which it must leave alone."""

from pathlib import Path

from unlocked.errors import SettingError

PICTURE = ("csv", "pdf", "png", "svg")
# Each group is written together, with a CSV file that has a column of ours.
RESULTS = ["table.csv", "table.tex", "table.md", "page.tex", "wandb_report.json", *(f"curves.{end}" for end in PICTURE)]
TUNING = [f"tuning.{end}" for end in PICTURE]
COLUMNS = {"table.csv": b"difference_low", "tuning.csv": b"validation_accuracy"}


def _are_ours(folder: Path, names: list[str]) -> bool:
    numbers = folder / names[0]
    return numbers.is_file() and COLUMNS[numbers.name] in numbers.read_bytes().partition(b"\n")[0]


def refuse_overwriting(folder: Path, tunes: bool) -> None:
    """Raise `SettingError` if a study would replace a file in this folder that no study has written."""
    for names in (RESULTS, TUNING) if tunes else (RESULTS,):
        if (present := [name for name in names if (folder / name).exists()]) and not _are_ours(folder, names):
            right = f"has {', '.join(present)}, which the study would replace: move that away, or choose another folder"
            raise SettingError("figures", str(folder), right)


def delete_tuning(folder: Path) -> None:
    """Delete the figure of a study that no longer tunes."""
    for name in reversed(TUNING) if _are_ours(folder, TUNING) else ():
        (folder / name).unlink(missing_ok=True)
