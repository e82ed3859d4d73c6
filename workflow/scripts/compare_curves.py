"""Writes the distances of the checked runs from the published curves, their picture, and the verdict."""

import shlex
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from unlocked import cli

words = ["curves", snakemake.params.cells, *shlex.split(snakemake.params.options), "--out", snakemake.output.picture]
with (
    open(snakemake.output.distances, "w") as distances,
    open(snakemake.log[0], "w") as log,
    redirect_stdout(distances),
    redirect_stderr(log),
):
    code = cli.main(words)
if code > 1:  # an error, whereas 1 is a run that differs
    sys.exit(code)
Path(snakemake.output.verdict).write_text("differs\n" if code else "agrees\n")
