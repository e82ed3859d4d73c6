"""Tests the script of the target `check` on a shipped run, as training one takes CIFAR-10 and many minutes."""

import runpy
from types import SimpleNamespace

from unlocked.planning.config import ROOT


def test_the_script_writes_its_outputs(tmp_path):
    output = {name.partition(".")[0]: str(tmp_path / name) for name in ("picture.png", "distances", "verdict")}
    params = SimpleNamespace(cells="forward_gradient_figure_5 auxiliary=cnn seed=0", options="--scale paper")
    job = SimpleNamespace(params=params, output=SimpleNamespace(**output), log=[tmp_path / "log"])
    runpy.run_path(ROOT / "workflow" / "scripts" / "compare_curves.py", {"snakemake": job})
    assert (tmp_path / "verdict").read_text() == "agrees\n"
    assert (tmp_path / "picture.png").stat().st_size > 10_000
    assert "(shipped)" in (tmp_path / "distances").read_text()
