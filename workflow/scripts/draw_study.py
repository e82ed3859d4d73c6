"""Writes the results of a study and its W&B report, and prints its table."""

import argparse
import sys
from contextlib import redirect_stderr
from pathlib import Path

from unlocked import cli
from unlocked.report.sources import Sources
from unlocked.report.study import Results, write_results
from unlocked.store import record
from unlocked.tracking import logger
from unlocked.tracking.study import upload_report, write_report
from unlocked.workflow.setup import read_setup


def draw(_):
    setup = read_setup(snakemake.config)
    study = setup.plan.study
    folders = map(setup.catalogue.folder, filter(setup.catalogue.shows_record, study.runs))
    results = Results(study, record.to_frames(record.load_readable(folders)))
    write_results(results, setup.figures)
    table = (setup.figures / "table.md").read_text(encoding="utf-8")
    print(f"\n{results.format_table()}\n\nunlocked: the table, the figures and page.tex are in {setup.figures}")
    if setup.settings.wandb_upload or logger.choose_mode(study.start.runtime) != "disabled":
        write_report(results, table, setup.figures)
    if setup.settings.wandb_upload:
        print(upload_report(results, table, Sources(setup.plan, setup.results, setup.figures)))


with open(snakemake.log[0], "w") as log, redirect_stderr(log):
    code = cli.run_command(draw, argparse.Namespace())
print(Path(snakemake.log[0]).read_text(encoding="utf-8") if not code else "", end="", file=sys.stderr)
sys.exit(code)
