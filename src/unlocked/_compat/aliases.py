"""The names of earlier releases, each with today's. Dotted paths are relative to the package `unlocked`."""

# Modules that have moved.
MODULES: dict[str, str] = {
    "artifact.build": "report.build",
    "artifact.captions": "planning.captions",
    "artifact.config": "planning.config",
    "artifact.files": "_utils.paths",
    "artifact.folders": "store.integrity",
    "artifact.formats": "planning.migrations",
    "artifact.gpus": "planning.gpus",
    "artifact.lists": "_compat.run_lists",
    "artifact.mirror": "tracking.logger",
    "artifact.pilot": "planning.lr_sweep",
    "artifact.plan": "planning.plan",
    "artifact.published": "planning.published",
    "artifact.record": "store.record",
    "artifact.resources": "planning.resources",
    "artifact.shipped": "store.archive",
    "artifact.spreadsheets": "_utils.csv_reader",
    "artifact.stale": "fingerprint.diff",
    "atomic": "_utils.atomic",
    "bench": "_compat.bench",
    "cache": "_utils.cache",
    "claims": "_compat.claims",
    "config": "_compat.config",
    "console": "_utils.console",
    "forward_gradient.plain_tracing": "_compat.plain_tracing",
    "known_answers": "fingerprint.cache",
    "older_code": "fingerprint.history",
    "places": "launcher",
    "plan": "_compat.plan",
    "report.claims": "analysis.claims",
    "report.inference": "analysis.inference",
    "report.items": "analysis.verdict_items",
    "report.mirrors": "tracking.sync",
    "report.page": "report.html",
    "report.pictures": "report.html_images",
    "report.pilot": "analysis.lr_selection",
    "report.power": "analysis.power",
    "report.printed": "analysis.printed",
    "report.runs": "report.runs_table",
    "report.statistics": "analysis.statistics",
    "report.summary": "tracking.summary_run",
    "report.wandb": "tracking.reports",
    "source": "fingerprint.source_index",
    "train": "_compat.train",
    "units": "_utils.units",
    "written": "fingerprint.normal_form",
}

# By today's module: definitions that it had under another name. A dotted path leads to another module.
NAMES: dict[str, dict[str, str]] = {}

# By today's module and class: members that it had under another name.
MEMBERS: dict[str, dict[str, dict[str, str]]] = {}
