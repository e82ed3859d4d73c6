"""The result of the check against the published curves, for the terminal and for the manual."""

from pathlib import Path

import pandas as pd

from unlocked._utils.paths import PROGRAM
from unlocked.analysis import curve_check
from unlocked.errors import DataError, choose
from unlocked.items import output
from unlocked.items.table import NONE
from unlocked.papers.forward_gradient import curve_distances, published_curves
from unlocked.papers.forward_gradient.items.first_steps import draw_first_steps, list_points
from unlocked.papers.forward_gradient.items.names import name_method
from unlocked.papers.forward_gradient.plotted import FIGURES
from unlocked.planning.plan import Plan
from unlocked.planning.selection import select_cells
from unlocked.planning.words import parse_words
from unlocked.report.sources import Sources
from unlocked.store.record import Record, load_unfinished, to_frames
from unlocked.vision.networks import NETWORKS

_HEADER = ["quantity", "points", "up to step", "distance to the paper", "between our seeds", "verdict"]


def find_runs(sources: Sources, selection: str) -> dict[str, Record]:
    """Return the selected runs that have published curves, by title. Local checkpoints override shipped runs."""
    plan = sources.plan
    words = selection if parse_words(selection)[0] else " ".join([*FIGURES, selection])
    names = dict.fromkeys(name for cell in select_cells(plan, words, any_seed=True) for name in cell.runs)
    names = dict.fromkeys(name for shown in names for name in sources.catalogue.list_precisions(shown))
    begun = filter(sources.catalogue.known.__contains__, names)
    plotted = [name for name in begun if curve_check.is_published(plan.possible_runs[name], plan.items_of(name))]
    records = {}
    for record in sources.load(plotted):
        is_recorded = record.run_id in sources.catalogue.recorded and not record.unfinished
        if not is_recorded and (saved := sources.catalogue.find_checkpoint(record.run_id)):
            records[record.run_id] = load_unfinished(saved, record.run)
        else:
            records[record.run_id if is_recorded else f"{record.run_id} (shipped)"] = record
    if not records:
        raise DataError(f"no selected run at the scale {plan.scale.name} has begun a published curve: {PROGRAM} check")
    return records


def _list_rows(distances: pd.DataFrame) -> list[list[str]]:
    return [
        [
            published_curves.QUANTITIES[metric],
            str(points),
            str(step),
            *(_format_number(distance, metric) for distance in both),
            verdict,
        ]
        for metric, points, step, *both, verdict in distances.itertuples(index=False)
    ]


def _format_number(distance: float, metric: str) -> str:
    return NONE if pd.isna(distance) else f"{distance:.{4 if metric == 'cosine' else 3}f}"


def print_check(sources: Sources, selection: str, picture: Path | None) -> bool:
    """Print the distances of the selected runs and draw them. Returns whether none differs from the paper."""
    kind = choose("--out: ending", picture.suffix[1:].lower(), output.METADATA) if picture else ""
    runs = find_runs(sources, selection)
    verdicts = []
    is_missed = False
    for title, record in runs.items():
        distances = curve_distances.measure_distances(curve_check.pair_points(record.history, record.run))
        if len(distances):
            print(f"{title}\n{pd.DataFrame(_list_rows(distances), columns=_HEADER).to_string(index=False)}\n")
        is_missed |= record.diverged or curve_distances.judge_run(distances) == curve_distances.DIFFERS
        verdicts.append(f"{title} {'diverged' if record.diverged else curve_check.state_verdict(distances)}")
    if picture and len(points := list_points(to_frames(runs.values()))):
        picture.parent.mkdir(parents=True, exist_ok=True)
        output.draw_picture(draw_first_steps(points), kind, {}, picture)
        print(f"both are drawn in {picture}")
    print(*verdicts, sep="\n")
    return not is_missed


def measure_shipped(plan: Plan) -> pd.DataFrame:
    """Return the judged distances of the shipped runs from the published curves, a row for each run and quantity.

    `curve` is the first of the published training's curves in `curves.csv`. Runs on one net are in the order of `plan`.
    """
    places = {name: place for place, name in enumerate(plan.possible_runs)}

    def rank(record: Record) -> tuple[int, int]:
        return NETWORKS[record.run["model.name"]].blocks, places.get(record.run_id, len(places))

    tables = []
    for record in sorted(curve_check.list_first_epochs(), key=rank):
        points = curve_check.pair_points(record.history, record.run)
        about = {"method": name_method(record.row()), "seed": record.run.seed, "curve": points["curve"].min()}
        tables.append(curve_distances.measure_distances(points).assign(**about))
    rows = pd.concat(tables).query(f"verdict != '{curve_distances.NOT_JUDGED}'")
    rows = rows.assign(quantity=rows["metric"].map(published_curves.QUANTITIES))
    return rows[["method", "seed", "curve", "quantity", "step", "distance", "between_seeds", "verdict"]]


def measure_whole_curves() -> pd.DataFrame:
    """Return how far the finished shipped runs are from the published curves, and the last values of both."""
    rows = []
    for record in (record for record in curve_check.load_shipped() if not record.unfinished):
        points = curve_check.pair_points(record.history, record.run)
        for (metric, block), curve in points.groupby(["metric", "block"], sort=False):
            quantity = published_curves.QUANTITIES[metric] + (f", block {block}" if block >= 0 else "")
            distance = ((curve["ours"] - curve["published"]) ** 2).mean() ** 0.5
            last = curve.iloc[-1]
            rows.append((name_method(record.row()), quantity, len(curve), distance, last["ours"], last["published"]))
    columns = ["method", "quantity", "points", "distance", "ours", "published"]
    return pd.DataFrame(rows, columns=columns).sort_values(["method", "quantity"], kind="stable")
