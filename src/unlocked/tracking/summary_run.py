"""Writes one W&B run per scale that summarises it: figures as images, tables, verdicts, and a table of all runs.

Its input artifacts describe the data sets, its output artifact contains the results as files.
"""

from typing import Any

lazy import wandb

from unlocked._utils import paths
from unlocked.planning import shipped_files
from unlocked.report import overview
from unlocked.report.evidence import EvidenceTable
from unlocked.report.sources import Sources, describe_item
from unlocked.store.migrations import FINAL_VALUES
from unlocked.tracking import logger, sync

VALUES = ("status", *FINAL_VALUES, "wall_seconds", "commit", "conditions")  # results per run
KEPT = (".csv", ".zip", ".pdf", ".tex", ".md")  # files that the output artifact contains


def send(sources: Sources, evidence: EvidenceTable, to: dict[str, str]) -> None:
    """Upload the summary run. Its verdicts are those of `evidence`, and so the same at every scale.

    A later call updates the run and adds a version of its artifact.
    """
    scale = sources.plan.scale.name
    folder = sources.results / sources.plan.scale.name
    folder.mkdir(parents=True, exist_ok=True)
    name = f"{sync.SUMMARY}-{scale}"
    there = sync.fetch_runs(sources, to)
    name = next(filter(there.__contains__, logger.list_ids(name)), None) or sync.find_free_id(name, to)
    run = wandb.init(
        entity=to["entity"],
        project=to["project"],
        mode="online",
        dir=folder,
        id=name,
        name=f"summary, {scale}",
        job_type="summary",
        tags=["summary", logger.shorten_tag(f"scale:{scale}")],
        resume="allow" if name in there else None,
        settings=logger.make_settings(x_disable_stats=True),
    )
    shown = [describe_item(item, sources) for item in sources.plan.items.values()]
    logged = {own["name"]: to_media(own) for own in shown if own["built"]} | {"runs": tabulate_runs(sources)}
    logged[overview.PICTURE.stem] = wandb.Image(str(paths.current_path(overview.PICTURE)), caption=overview.CAPTION)
    run.log(logged)
    for data in make_data_artifacts(sources):
        run.use_artifact(data)
    results = wandb.Artifact(f"results-{scale}", type="results", description=sources.plan.scale.texts.about)
    folders = (
        sources.found(scale),
        sources.found(f"{shipped_files.PARTIAL.name}/{scale}"),
        sources.results / shipped_files.OWN / scale,
    )
    for path in sorted({path.relative_to(own) for own in folders for path in own.rglob("*") if path.suffix in KEPT}):
        results.add_file(str(sources.found(scale / path)), name=str(path))
    run.log_artifact(results)
    run.summary.update({f"verdict/{name}": finding.verdict for name, finding in evidence.findings.items()})
    run.finish()


def tabulate_runs(sources: Sources) -> Any:
    """Return a table of all runs with known results: their final values, and the settings in which they differ."""
    known = sources.frames.runs
    settings = sources.settings_of(known.index)
    settings = settings.loc[:, settings.astype(str).nunique() > 1]
    table = known.reindex(index=settings.index, columns=list(VALUES)).join(settings).rename_axis("run").reset_index()
    table = table.astype(object).where(table.notna(), None)
    return wandb.Table(columns=list(table), data=table.to_numpy().tolist(), allow_mixed_types=True)


def make_data_artifacts(sources: Sources) -> list[Any]:
    """Return an artifact for each used copy of a data set, with its source and checksum, but without the data."""
    known = sources.frames.runs.reindex(columns=["data.name", "data_source", "data_checksum"])
    artifacts = []
    for name, source, checksum in known.dropna().drop_duplicates(["data.name", "data_checksum"]).to_numpy():
        accepted = logger.sanitise_name(name, logger.LONGEST_NAME, r"[^A-Za-z0-9_.-]")
        artifact = wandb.Artifact(accepted, "dataset", metadata={"source": source, "checksum": checksum})
        with artifact.new_file("sha256.txt") as file:  # W&B tells versions apart by their files alone
            file.write(checksum)
        artifacts.append(artifact)
    return artifacts


def to_media(shown: dict[str, Any]) -> Any:
    """Return an item as a W&B table or image."""
    if table := shown["table"]:
        return wandb.Table(columns=list(table.columns), data=[list(row) for row in table.rows])
    return wandb.Image(str(shown["picture"]["path"]), caption=shown["title"])
