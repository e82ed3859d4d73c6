"""Generates `docs/settings.md`, the tables of all settings, from the fields that declare them."""

import itertools
import json
from collections.abc import Container, Iterable
from dataclasses import MISSING

from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning.config import ROOT, OwnMethods, first_line
from unlocked.planning.sheet import About, Overrides
from unlocked.settings import Spec, list_dotted_names, list_fields, list_specs
from unlocked.workflow.setup import WorkflowSettings

PAGE = ROOT / "docs" / "settings.md"
TYPES = {int: "integer", float: "number", bool: "boolean", str: "string", dict: "object"}
KINDS = [kind for paper in PAPERS.values() for kind in paper.kinds]
RUNTIMES = [
    *dict.fromkeys(spec.kind for kind in KINDS for spec in list_specs(kind) if spec.name == "runtime"),
    OwnMethods,
]
HEAD = ("setting", "default", "values", "meaning", "of")
GENEROUS = 1e5  # upper bounds from here on only catch slips, and are not shown
Declared = Iterable[tuple[str, Spec]]  # pairs of dotted name and declaration
Row = tuple[str, ...]


def format_values(spec: Spec) -> str:
    """Return what a setting accepts, e.g. `number >0 or null`."""
    rule = spec.rule
    most = None if rule.most is None or rule.most >= GENEROUS else rule.most
    bounds = {">": rule.above, "≥": rule.least, "<": rule.below, "≤": most}
    limits = ", ".join(f"{sign}{bound:g}" for sign, bound in bounds.items() if bound is not None)
    pattern = f"`{rule.pattern}`".replace("|", "\\|") if rule.pattern else ""
    text = ", ".join(rule.allowed() or ()) or pattern or f"{TYPES.get(spec.kind, 'settings')} {limits}".strip()
    if spec.many:
        text = f"list of {text}"
    return f"{text} or null" if spec.optional else text


def list_rows(declared: Declared) -> list[Row]:
    rows: list[Row] = []
    for name, spec in declared:
        default = json.dumps({} if spec.default is MISSING else spec.default)
        rows.append((f"`{name}`", f"`{default}`", format_values(spec), spec.rule.says))
    return rows


def format_numbers(numbers: list[int]) -> str:
    """Return ascending numbers with ranges, e.g. `1–3, 7`."""
    ranges = [[*group] for _, group in itertools.groupby(numbers, lambda number: number - numbers.index(number))]
    return ", ".join(f"{first}–{rest[-1]}" if rest else str(first) for first, *rest in ranges)


def render_table(*owners: list[Row], without: Container[Row] = ()) -> str:
    """Return a Markdown table of the settings of one or more owners, e.g. kinds of run.

    A setting that means the same for several owners has one row. Its last column names them by their number, starting
    at 1.
    """
    having: dict[Row, list[int]] = {}
    for number, rows in enumerate(owners, 1):
        for row in rows:
            if row not in without:
                having.setdefault(row, []).append(number)
    body = [(*row, "all" if len(who) == len(owners) else format_numbers(who)) for row, who in having.items()]
    columns = len(HEAD) if len(owners) > 1 else len(HEAD) - 1
    return "".join(f"| {' | '.join(row[:columns])} |\n" for row in (HEAD, ["---"] * len(HEAD), *body))


def is_fixed(spec: Spec) -> bool:
    """Return whether a setting allows only one value. Such settings select the kind of run."""
    return len(spec.rule.allowed() or ()) == 1


def describe_kind(kind: type[Run]) -> str:
    chosen = ", ".join(f"{spec.name}={spec.default}" for spec in list_specs(kind) if is_fixed(spec))
    return f"`{kind.__name__}`: {first_line(kind)}" + (f" ({chosen})" if chosen else "")


def list_free_settings(kind: type[Run]) -> list[tuple[str, Spec]]:
    """Return the settings that users can choose for this kind of run, except those for how it is executed."""
    return [(name, spec) for name, spec in list_fields(kind) if not name.startswith("runtime.") and not is_fixed(spec)]


def render_page() -> str:
    trainings = [list_rows(list_free_settings(kind)) for kind in KINDS if "data.name" in list_dotted_names(kind)]
    shared = [row for row in trainings[0] if all(row in rows for rows in trainings)]
    parts = [ABOUT, render_table(shared)]
    for key, paper in PAPERS.items():
        kinds = "".join(f"{number}. {describe_kind(kind)}\n" for number, kind in enumerate(paper.kinds, 1))
        tables = [list_rows(list_free_settings(kind)) for kind in paper.kinds]
        without_network = {row for rows in tables if rows not in trainings for row in rows}
        parts.append(f"## {paper.title}\n\n`paper: {key}`. Kinds of run:\n\n{kinds}")
        parts.append(render_table(*tables, without={*shared} - without_network))
    runtimes = "".join(f"{number}. {first_line(cls)}\n" for number, cls in enumerate(RUNTIMES, 1))
    parts += [RUNTIME, runtimes, render_table(*(list_rows(list_fields(cls)) for cls in RUNTIMES))]
    scales = [*list_fields(Overrides), *list_fields(About)]
    parts += [SCALES, render_table(list_rows(scales)), WORKFLOW, render_table(list_rows(list_fields(WorkflowSettings)))]
    return "\n".join(parts)


ABOUT = """# Settings

This page is generated by `unlocked settings --write`.

There are several kinds of run. The settings in brackets select the kind, and a run has only the settings of its kind.
In the tables, the column "of" lists the numbers of the kinds that have a setting.

A value comes from the last of these places that sets it:

1. the default in the table,
2. `configs/<paper>/training.yaml`,
3. the run's row in the [sample sheet](sheets.md). Here, a setting that the kind of run does not have is an error,
4. `set`.

Numbers also have a generous upper bound, which an error names.

## All trainings

Runs that train a network have these settings, and those of their paper below.
"""
RUNTIME = """## How runs are executed

These settings do not change a run's id: the same run on another device has the same id. The only exception is
`precision`: runs in bfloat16 have different ids.

Set them by `runtime.<setting>` in a run's file, by `--runtime <setting>=<value>` on the command line, or by
`--config <setting>=<value>` for Snakemake. The column "of" refers to this list:
"""
SCALES = """## Scales

A scale is a size of the experiments, given by [sample sheets](sheets.md). `--set key=value`, or
`--config set="key=value ..."` for Snakemake, takes `<paper>.training.<setting>` to override a column, and these.
"""
WORKFLOW = """## The workflow

Set these by `snakemake --config key=value`, like the settings for how runs are executed.
"""
