"""Follows the manual's recipe for a machine that vanishes, with results on a drive without links, locks or fsync."""

import os
import re

import pytest

from flow import environment, finish, snakemake
from unlocked import record

DRIVE = """
import errno, fcntl, gc, os
gc.set_threshold(50_000)

def refuse(*_, **__):
    raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))

os.link = os.symlink = os.fsync = fcntl.flock = refuse
"""


@pytest.mark.slow
def test_a_run_pauses_on_one_machine_and_ends_on_the_next(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(DRIVE)
    variables = environment(MPLBACKEND="module://of_a_notebook")
    variables["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"
    settings = ("cells=acid_table_4 method=allreduce workers=4", f"results={tmp_path / 'drive'}")

    def call(machine, *more):
        (tmp_path / machine).mkdir()
        done = finish(snakemake("acid_table_4", settings=(*settings, *more)), tmp_path / machine, env=variables)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr, (tmp_path / machine / "paper_figures/quick/acid/table_4.md").read_text()

    said, table = call("first", "until=12", "hours=1")
    assert "1 run paused" in said
    assert "epoch 12 of 50" in said
    assert re.search(r"all-reduce +\| +epoch 12 of 50 ", table)
    said, table = call("second", "hours=1")
    (ended,) = map(record.load, record.load_all(tmp_path / "drive")["folder"])
    assert len(ended.summary["provenance"]["legs"]) == 2
    assert re.search(rf"all-reduce +\| +{100 * ended.summary['metrics']['test_accuracy']:.1f} ", table)
    assert [*ended.folder.glob("wandb/*/*.wandb")]
    assert not [*ended.folder.glob("*.safetensors")]  # the scale `quick` keeps no weights
