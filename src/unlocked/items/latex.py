"""Renders tables in LaTeX, as a float that is shrunk if it is too wide for the page, or broken over several pages."""

import re
import textwrap
import unicodedata
from collections.abc import Sequence
from string import Template

from unlocked.items.table import Table

PREAMBLE = r"\usepackage{array,booktabs,adjustbox,longtable}"  # packages that the tables need
WIDE = 40  # characters; longer texts in cells are broken into lines
NARROW = 14  # characters; in a table that breaks over pages, texts up to WIDE are broken into lines of this length
HEADER = 13  # characters per line of a header
ROWS = 30  # maximum number of rows of a float; longer tables break over pages
SYMBOLS = {
    "%": r"\%",
    "_": r"\_",
    "^": r"\textasciicircum{}",
    "#": r"\#",
    "&": r"\&",
    "±": r"$\pm$",
    "²": r"\textsuperscript{2}",
    "χ₁": r"$\chi_1$",
    "χ₂": r"$\chi_2$",
    "√": r"$\surd$",
    "–": "--",
    "×": r"$\times$",
    "ő": r"\H{o}",
    "é": r"\'e",
    "ø": r"\o{}",
    "≥": r"$\geq$",
    "≤": r"$\leq$",
    "·": r"$\cdot$",
    "−": "$-$",
    "…": r"\ldots{}",
    "<": "$<$",
    ">": "$>$",
    "ε": r"$\varepsilon$",
    "∇": r"$\nabla$",
    "x̃": r"$\tilde{x}$",
    "½": r"$\frac{1}{2}$",
    "¼": r"$\frac{1}{4}$",
    "µ": r"$\mu$",
    "α̃": r"$\tilde{\alpha}$",
    "ᵀ": r"$^{\top}$",
    "‖": r"$\|$",
    "→": r"$\to$",
    "~": r"$\sim$",
    "†": r"$\dagger$",
    "‡": r"$\ddagger$",
    "\\": r"\textbackslash{}",
    "{": r"\{",
    "}": r"\}",
    "$": r"\$",
    "|": "$|$",
    "√(χ₁χ₂)": r"$\sqrt{\chi_1\chi_2}$",
    "√χ₁": r"$\sqrt{\chi_1}$",
    "√L": r"$\sqrt{L}$",
    "√ε": r"$\sqrt{\varepsilon}$",
    "√(1 − θ)": r"$\sqrt{1-\theta}$",
}
POWER = r"\^(\d+(?:\.\d+)?)"  # as in n^1.5


FLOAT = Template(r"""\begin{table}[t]
\centering
$caption
$label
\smallskip
\setlength{\tabcolsep}{4pt}
\begin{adjustbox}{max width=\linewidth}
\begin{tabular}{$columns}
\toprule
$head \\
\midrule
$lines
\bottomrule
\end{tabular}
\end{adjustbox}
\smallskip
{\footnotesize\raggedright
$notes
\par}
\end{table}
""")
LONG = Template(r"""{\scriptsize\setlength{\tabcolsep}{3pt}
\begin{longtable}{$columns}
$caption $label \\
\toprule
$head \\
\midrule
\endfirsthead
\toprule
$head \\
\midrule
\endhead
\bottomrule
\endlastfoot
$lines
\end{longtable}
$notes
\par}
""")


def escape_text(value: str) -> str:
    """Return a text with special characters escaped and symbols replaced by LaTeX commands."""
    pattern = "|".join([POWER, *map(re.escape, sorted(SYMBOLS, key=len, reverse=True)), r"[^\x00-\x7f]"])
    return re.sub(
        pattern, lambda found: rf"\textsuperscript{{{found[1]}}}" if found[1] else _spell_symbol(found[0]), value
    )


def _spell_symbol(symbol: str) -> str:
    """Return LaTeX for a symbol. One that pdflatex cannot set without further packages becomes its code point."""
    if symbol in SYMBOLS:
        return SYMBOLS[symbol]
    if symbol in "αβγδζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΦΨΩ":
        name = unicodedata.name(symbol).split()[-1].lower().replace("lamda", "lambda")
        return f"$\\{name if symbol.islower() else name.capitalize()}$"
    if symbol in "₀₁₂₃₄₅₆₇₈₉":
        return f"$_{unicodedata.digit(symbol)}$"
    is_latin = symbol < "ſ" and symbol not in "«»ÐðÞþĄąĘęĐđĦħĮįĸĿŀŉŊŋŦŧŲų"
    return symbol if is_latin or symbol in "‘’“”—•€" else f"(U+{ord(symbol):04X})"


def wrap_header(value: str, numeric: bool) -> str:
    """Return a column's title, broken into short lines so that it does not widen a column of numbers."""
    lines = textwrap.wrap(value, HEADER, break_long_words=False) or [""]
    stacked = r"\\".join(map(escape_text, lines))
    return stacked if len(lines) == 1 else rf"\shortstack[{'r' if numeric else 'l'}]{{{stacked}}}"


def format_column_spec(longest: Sequence[int], numeric: Sequence[bool], width: str, narrow: int = WIDE) -> str:
    """Return the column specification: numbers aligned to the right, long texts as paragraphs of the given width.

    `longest` has the length of the longest cell of each column. Other texts are broken after `narrow` characters.
    """

    def specify_text(length: int) -> str:
        column_width = width if length > WIDE else f"{narrow / 2:g}em"
        return rf">{{\raggedright\arraybackslash}}p{{{column_width}}}" if length > narrow else "l"

    return "".join("r" if number else specify_text(length) for length, number in zip(longest, numeric, strict=True))


def share_page_width(longest: Sequence[int]) -> str:
    """Return the width of each column with long texts in a table that fills the page.

    These columns share the space that the short columns leave.
    """
    short = sum(min(length, NARROW) for length in longest if length <= WIDE)
    left = rf"\dimexpr(\linewidth-{0.5 * short:.1f}em-{2 * len(longest)}\tabcolsep)"
    return rf"{left}/{sum(length > WIDE for length in longest)}\relax"


def render(table: Table, caption: str, label: str) -> str:
    """Return LaTeX code for a table with booktabs rules and its notes in small print. Its label is `tab:<label>`."""
    table = table.narrow()
    longest = [max(map(len, [*cells, *name.split()])) for name, *cells in zip(table.columns, *table.rows, strict=True)]
    breaks = len(table.rows) > ROWS
    return (LONG if breaks else FLOAT).substitute(
        caption=rf"\caption{{{escape_text(caption)}}}",
        label=rf"\label{{tab:{label}}}",
        columns=format_column_spec(
            longest, table.numeric, *((share_page_width(longest), NARROW) if breaks else ("4.5cm", WIDE))
        ),
        head=" & ".join(map(wrap_header, table.columns, table.numeric, strict=True)),
        lines="\n".join(" & ".join(row) + r" \\" for row in table.emphasised(r"\textit{{{}}}", escape_text)),
        notes="\n".join(rf"\par {escape_text(note)}" for note in table.notes),
    )
