"""Writes the results of a study and its W&B report, and prints its table; or uploads that report."""

import argparse
import sys
from contextlib import redirect_stderr
from pathlib import Path

from unlocked import cli
from unlocked._utils.console import say
from unlocked.errors import DataError, format_with_type
from unlocked.report.sources import Sources
from unlocked.report.study import Results
from unlocked.report.study_pages import write_results
from unlocked.store import record
from unlocked.tracking import logger
from unlocked.tracking.study import upload_report, write_report
from unlocked.workflow.setup import read_setup


def read_results():
    setup = read_setup(snakemake.config)
    folders = map(setup.catalogue.folder, filter(setup.catalogue.shows_record, setup.plan.study.runs))
    return setup, Results(setup.plan.study, record.to_frames(record.load_readable(folders)))


def draw(_):
    setup, results = read_results()
    if (missing := results.list_missing()) and not setup.pauses:
        raise DataError(f"the study is unfinished: {missing[0]} ended without a record, or its code changed meanwhile")
    write_results(results, setup.figures)
    print(f"\n{results.format_table()}\n\nunlocked: the table, the figures and page.tex are in {setup.figures}")
    if setup.settings.wandb_upload or logger.choose_mode(results.study.start.runtime) != "disabled":
        try:
            write_report(results, (setup.figures / "table.md").read_text(encoding="utf-8"), setup.figures)
        except Exception as error:  # as in a training, nothing else depends on W&B
            say(f"the W&B report was not written ({format_with_type(error)})")


def upload(_):
    setup, results = read_results()
    table = (setup.figures / "table.md").read_text(encoding="utf-8")
    print(upload_report(results, table, Sources(setup.plan, setup.results, setup.figures)))


with open(snakemake.log[0], "w") as log, redirect_stderr(log):
    code = cli.run_command({"draw": draw, "upload": upload}[snakemake.params.step], argparse.Namespace())
print(Path(snakemake.log[0]).read_text(encoding="utf-8") if not code else "", end="", file=sys.stderr)
sys.exit(code)
