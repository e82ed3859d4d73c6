"""Tests that what people stored for removed figures, tables and studies still opens."""

from unlocked.report.runs_table import read_runs
from unlocked.report.sources import FIGURES
from unlocked.store import archive


def test_packed_runs_of_removed_studies_open_under_their_ids(tmp_path):
    folder = FIGURES / "photographs"
    names = {name for name in read_runs(folder / "runs.csv").index if name.startswith("batchnorm_coupling")}
    records = [one for pack in folder.glob("runs*.zip") for one in archive.read_as_trained(pack, tmp_path, names)]
    assert records
    assert {one.folder for one in records} == {tmp_path / "photographs" / "forward_gradient" / name for name in names}
    assert all(len(one.history) and one.row()["study"] == "batchnorm_coupling" for one in records)
