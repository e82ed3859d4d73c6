"""Tests `benchmarks/network.py`: its page follows from the recorded runs, and its hosts can be made."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from unlocked.planning.config import ROOT

pytestmark = pytest.mark.long
RESULTS = ROOT / "benchmarks" / "results"


def page(folder: Path, *arguments: str) -> str:
    """Run the script and return its page without the description of the machine."""
    words = [sys.executable, str(ROOT / "benchmarks" / "network.py"), "--results", str(folder), *arguments]
    subprocess.run([*words, "--figure", str(folder / "network.png")], check=True, timeout=600)
    return (folder / "network.md").read_text().partition("\n## ")[2]


def test_the_page_is_that_of_the_recorded_runs(tmp_path: Path) -> None:
    shutil.copy(RESULTS / "network.json", tmp_path)
    assert page(tmp_path, "--stages") == (RESULTS / "network.md").read_text().partition("\n## ")[2]
    assert (tmp_path / "network.png").stat().st_size


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0 or not shutil.which("tc"), reason="needs root and tc")
def test_kills_and_cuts_between_hosts(tmp_path: Path) -> None:
    """No worker hangs. With the default timeout all end with one model; with a short one, any exception is told."""
    ends = page(tmp_path, "--stages", "chaos", "--disturbed", "4", "--together", "4").partition("## Kills and cuts")[2]
    assert re.search(r"\| +60 \| one final model +\| +4 \|", ends)
    assert "hangs" not in ends
    assert "without a warning" not in ends
