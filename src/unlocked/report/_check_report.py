"""The result of the check against the published curves, for the terminal and for the manual."""

from __future__ import annotations

from pathlib import Path

import pandas as pd

from unlocked._utils.paths import PROGRAM
from unlocked.errors import DataError, choose
from unlocked.items import output
from unlocked.items.table import NONE
from unlocked.papers.forward_gradient import _curves, _distances
from unlocked.papers.forward_gradient.items._first_steps import draw_first_steps, list_points, name_method
from unlocked.papers.forward_gradient.plotted import FIGURES
from unlocked.planning.selection import parse_words, select_cells
from unlocked.report import _check
from unlocked.report.markdown import format_table
from unlocked.report.sources import Sources
from unlocked.store.record import Record, load_unfinished, to_frames

_CHECKED = "global-local-activity-cnn-b8-s0-"  # the run of the target `check`
_OTHER_RATES = "forward_gradient_learning_rate"  # the item that has runs at other rates than the paper's
_HEADER = ["quantity", "points", "up to step", "distance to the paper", "between our seeds", "verdict"]


def find_runs(sources: Sources, selection: str) -> dict[str, Record]:
    """Return the selected runs with published curves, by a title. A checkpoint here goes before a shipped run."""
    plan = sources.plan
    words = selection if parse_words(selection)[0] else " ".join([*FIGURES, selection])
    names = dict.fromkeys(name for cell in select_cells(plan, words, any_seed=True) for name in cell.runs)
    known = filter(sources.catalogue.known.__contains__, names)
    plotted = [name for name in known if _check.is_published(plan.possible_runs[name], plan.items_of(name))]
    found = {}
    for record in (*sources.load_records(plotted), *sources.load_unfinished(plotted)):
        is_recorded = record.run_id in sources.catalogue.recorded and not record.unfinished
        if not is_recorded and (saved := sources.catalogue.find_checkpoint(record.run_id)):
            found[record.run_id] = load_unfinished(saved, record.run)
        else:
            found[record.run_id if is_recorded else f"{record.run_id} (shipped)"] = record
    if not found:
        raise DataError(f"no selected run at the scale {plan.scale.name} has begun a published curve: {PROGRAM} check")
    return found


def _measure(record: Record) -> pd.DataFrame:
    return _distances.measure_distances(_check.pair_points(record.history, record.run))


def _list_rows(distances: pd.DataFrame) -> list[list[str]]:
    return [
        [_curves.QUANTITIES[metric], str(points), str(step), *(_format(one, metric) for one in both), verdict]
        for metric, points, step, *both, verdict in distances.itertuples(index=False)
    ]


def _format(distance: float, metric: str) -> str:
    return NONE if pd.isna(distance) else f"{distance:.{4 if metric == 'cosine' else 3}f}"


def print_check(sources: Sources, selection: str, picture: Path | None) -> bool:
    """Print the distances of the selected runs and draw them. Returns whether none differs from the paper."""
    kind = choose("--out: ending", picture.suffix[1:].lower(), output.METADATA) if picture else ""
    runs = find_runs(sources, selection)
    verdicts = []
    is_missed = False
    for title, record in runs.items():
        distances = _measure(record)
        if len(distances):
            print(f"{title}\n{pd.DataFrame(_list_rows(distances), columns=_HEADER).to_string(index=False)}\n")
        is_missed |= record.diverged or _distances.judge_run(distances) == _distances.DIFFERS
        verdicts.append(f"{title} {'diverged' if record.diverged else _check.state_verdict(distances)}")
    if picture and len(points := list_points(to_frames(runs.values()))):
        picture.parent.mkdir(parents=True, exist_ok=True)
        output.draw_picture(draw_first_steps(points), kind, {}, picture)
        print(f"both are drawn in {picture}")
    print(*verdicts, sep="\n")
    return not is_missed


def tabulate_distances() -> str:
    """Return a Markdown table with a row for each shipped run, and a column for each quantity."""
    rows = []
    for record in _check.load_shipped():
        distances = _measure(record)
        row = {
            "run": name_method(record.row()),
            "seed": str(record.run.seed),
            "steps": str(record.history["step"].max()),
        }
        for quantity, *_, distance, between, verdict in _list_rows(distances.drop_duplicates("metric")):
            row[quantity] = (
                f"**{distance}** ({between})" if verdict == _distances.DIFFERS else f"{distance} ({between})"
            )
        rows.append(row | {"verdict": _distances.judge_run(distances)})
    table = pd.DataFrame(rows).filter(["run", "seed", "steps", *_curves.QUANTITIES.values(), "verdict"]).fillna(NONE)
    return format_table(list(table), table.to_numpy().tolist())


def tabulate_readings() -> str:
    """Return a Markdown table of the shipped runs that a curve of figure 3 with open settings could show."""
    rows: dict[tuple[str, str, float], dict[str, str]] = {}
    for record in _check.load_shipped(_OTHER_RATES):
        points = _check.pair_points(record.history, record.run)
        points = points.query("item == 'figure_3' and block < 0 and assumed != ''")
        if record.run.seed or points.empty:
            continue
        guess = record.run["guess"]
        theirs = rows.setdefault((guess, "", 0), {"run": "*published*", "learning rate": NONE})
        ours = {"run": name_method(record.row()), "learning rate": f"{record.run['optim.lr']:g}"}
        for point in points.itertuples():
            column = f"step {point.step}" if point.metric == "train_loss" else "test"
            theirs[column] = f"*{point.published:.3f}*"
            ours[column] = f"{point.ours:.3f}"
        ours["differs in"] = _check.name_missed(_distances.measure_distances(points)) or NONE
        rows[guess, record.run["space"], record.run["optim.lr"]] = ours
    table = pd.DataFrame(rows[key] for key in sorted(rows)).fillna(NONE)
    return format_table(list(table), table.to_numpy().tolist())


def tabulate_rejections() -> str:
    """Return a Markdown table of the steps from which the check would reject other shipped runs in place of its own."""
    reference = next(record for record in _check.load_shipped() if record.run_id.startswith(_CHECKED))
    rows = []
    for record in _check.load_shipped(_OTHER_RATES):
        if record.run_id == reference.run_id or record.run.seed or record.run.network != reference.run.network:
            continue
        points = _check.pair_points(record.history, reference.run)
        has_other_heads = record.run.get("auxiliary") != reference.run.get("auxiliary")  # which would give it away
        points = points[points["block"] < 0] if has_other_heads else points
        step = _distances.find_rejection(points)
        rate = f"{record.run['optim.lr']:g}"
        rows.append([name_method(record.row()), rate, str(step or f"not within {points['step'].max()}")])
    return format_table(["trained instead", "learning rate", "rejected from step"], rows)
