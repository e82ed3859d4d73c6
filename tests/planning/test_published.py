"""Tests reading the values that the papers print."""

from unlocked.planning import published


def test_remarks_and_totals_among_the_cells_are_left_out(tmp_path, monkeypatch, capsys):
    cells = published.read_cells("acid")
    head, *rows = (published.CONFIGS / "acid" / "cells.csv").read_text().splitlines()
    (tmp_path / "acid").mkdir()
    lines = [f"{head},Remarks", *(f"{row},checked" for row in rows), "Total,,,,,,,5012.3,,,", ",,,,,,,73.7,,,mean"]
    (tmp_path / "acid" / "cells.csv").write_text("\n".join(lines))
    monkeypatch.setattr(published, "CONFIGS", tmp_path)
    assert published.read_cells("acid") == cells
    assert len(capsys.readouterr().err.splitlines()) == 3
