"""Tests that tables compile in LaTeX's `article` class and fit on the page, including those in `paper_figures`."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from unlocked.analysis import claims
from unlocked.items import latex
from unlocked.items.table import Table
from unlocked.planning.config import ROOT

BUILT = sorted(path for scale in ("photographs",) for path in (ROOT / "paper_figures" / scale).glob("*/*.tex"))
needs_latex = pytest.mark.skipif(shutil.which("pdflatex") is None, reason="pdflatex is not installed")
WIDE = Table(
    ("setting", *(f"a long header of column {k}" for k in range(9))),
    (("χ₁ of √(χ₁χ₂), 5 % ± x̃_i & more", *["–0.123 ± 0.456"] * 9), *[("ő ‖∇‖ ≥ 2 · 3 − ½", *["1"] * 9)] * 9),
    (False, *[True] * 9),
    ("A note about <this> that is longer than a line of the page, so that it has to be broken somewhere, as all are.",),
)


def compile_tables(texts: list[str], folder: Path) -> str:
    """Compile a document with each of these tables on its own page, and return LaTeX's log."""
    body = "\n\\clearpage\n".join(texts)
    head = rf"\documentclass{{article}}\usepackage[T1]{{fontenc}}{latex.PREAMBLE}"
    (folder / "tables.tex").write_text(f"{head}\n\\begin{{document}}\n{body}\n\\end{{document}}\n")
    line = ["pdflatex", "-interaction=nonstopmode", "-halt-on-error", "tables.tex"]
    for _ in range(2):  # only the second pass knows labels and the columns of long tables
        done = subprocess.run(line, cwd=folder, capture_output=True, text=True, errors="replace", timeout=300)
        assert done.returncode == 0, done.stdout[-3000:]
    return (folder / "tables.log").read_text(errors="replace")


def complaints(log: str) -> list[str]:
    """Return warnings about content wider than the page, characters missing from the font, and duplicate labels."""
    return re.findall(r"(?:Overfull|Missing character|LaTeX Warning: Label).*", log)


def test_formulas() -> None:
    """Roots span their arguments and powers are raised; a caret without a number stays."""
    assert latex.escape_text("√(χ₁χ₂) ξ²/ε^1.5") == (
        r"$\sqrt{\chi_1\chi_2}$ $\xi$\textsuperscript{2}/$\varepsilon$\textsuperscript{1.5}"
    )
    assert latex.escape_text("χ₁ ~ n^") == r"$\chi_1$ $\sim$ n\textasciicircum{}"


@needs_latex
def test_tables_of_this_version(tmp_path: Path) -> None:
    """The shipped tables fit on the page."""
    assert BUILT
    for scale in sorted({path.parts[-3] for path in BUILT}):
        texts = [path.read_text() for path in BUILT if path.parts[-3] == scale]
        assert complaints(compile_tables(texts, tmp_path)) == []
    assert not [path for path in BUILT if re.search(r"\\caption\{(Table|Figure) \d", path.read_text())]


@needs_latex
def test_wide_and_long_tables(tmp_path: Path) -> None:
    """A table with ten columns and all symbols fits, and the shipped verdicts break over several pages."""
    verdicts = claims.as_table(claims.read(ROOT / "paper_figures" / "photographs" / "claims" / "verdicts.csv"))
    texts = [latex.render(WIDE, "Wide: 5 %", "wide"), latex.render(verdicts, "Verdicts", "verdicts")]
    assert complaints(compile_tables(texts, tmp_path)) == []
    assert r"\begin{longtable}" in texts[1]


@needs_latex
def test_a_table_that_sticks_out_is_found(tmp_path: Path) -> None:
    spoilt = latex.render(WIDE, "Wide", "wide").replace(r"max width=\linewidth", "")
    assert any("Overfull" in line for line in complaints(compile_tables([spoilt], tmp_path)))
