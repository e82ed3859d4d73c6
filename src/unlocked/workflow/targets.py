"""Finds the targets of the workflow by reading its files, so that an unknown name is reported before anything starts.

Uses only the standard library, because `reproduce.py` imports it before there is an environment.
"""

from __future__ import annotations

import difflib
import importlib.util
import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from unlocked._utils import paths

USAGE = """unlocked reproduce [TARGET ...] [--config KEY=VALUE ...] [options of Snakemake]

Builds tables and figures in the current folder with all that they need, from data to records; without a target all of
them. What is there already is not made again. All cores are used unless `--cores N` says otherwise.
"""
RULE = re.compile(r"^ *rule (\w+):", re.MULTILINE)
ENTRY = re.compile(r"^(\w+):", re.MULTILINE)  # a top-level key of a YAML file
FLAGS = {"-n", "--dry-run", "-f", "--force", "-F", "--forceall", "-p", "-k"}  # options of Snakemake that take no value
INNER = {"data", "train", "train_processes", "runs"}  # rules that only serve other rules
ALSO_COMMANDS = {"runs", "claims", "pilot", "report"}  # targets that are also commands of `unlocked`
EXECUTOR = re.compile(r"(?m)(^executor:\s*|(^|\s)(--executor|-e)[= ])(?!local)\w")  # any executor but `local`
PROFILE = re.compile(r"--(?:workflow-)?profile[= ](\S+)")
CORES = ("--cores", "-c", "--jobs", "-j")  # options of Snakemake
CONFIG = ("--config", "-C")


def list_targets(root: Path) -> list[str]:
    """Return the names of everything that can be built: rules, groups, then figures and tables."""
    files = sorted((root / "configs").glob("*/items.yaml"))
    rules = [root / "Snakefile", *sorted((root / "workflow" / "rules").glob("*.smk"))]
    named = [name for path in rules for name in RULE.findall(path.read_text(encoding="utf-8")) if name not in INNER]
    items = [f"{path.parent.name}_{key}" for path in files for key in ENTRY.findall(path.read_text(encoding="utf-8"))]
    return [*named, *(path.parent.name for path in files), *items]


def describe_targets(root: Path) -> str:
    """Return a sentence with the names of all targets, for help texts."""
    return f"What can be built: all, {', '.join(name for name in list_targets(root) if name != 'all')}."


def _respell(words: Iterable[str]) -> list[str]:
    """Write the options that are read here in full and apart from their values, e.g. `-nc4` as `-n -c 4`."""
    known = ("--cores", "--config", "--jobs", "--executor", "--profile", "--workflow-profile")
    spelt = []
    for word in words:
        option, _, value = word.partition("=")
        if short := re.fullmatch(r"-([nfFpk]*)([Ccje])=?(.*)", word, re.DOTALL):
            spelt += [*(f"-{letter}" for letter in short[1] + short[2]), *filter(None, [short[3]])]
        elif len(option) > 4 and (whole := [name for name in known if name.startswith(option)]):
            spelt += [whole[0], *filter(None, [value])]
        else:
            spelt.append(word)
    return spelt


def explain_repeated_config(words: Sequence[str]) -> str | None:
    """Return a line if Snakemake itself was given `--config` twice, of which it keeps the last."""
    is_repeated = sum(word in CONFIG for word in _respell(words)) > 1
    return "Snakemake would keep only the last --config: give it once, with all settings" if is_repeated else None


def find_targets(words: Sequence[str], prefixes: Iterable[str]) -> Iterator[str]:
    """Yield the targets in a command line.

    These are the arguments at its start that look like names, and later ones that begin with one of the `prefixes` (the
    groups of figures and tables) and do not follow an option.
    """
    first = True
    begin = tuple(f"{prefix}_" for prefix in prefixes)
    words = [word for word in words if word not in FLAGS]
    for before, word in zip(["", *words], words, strict=False):
        named = re.fullmatch(r"\w+", word) is not None
        first = first and named
        if first or (named and word.startswith(begin) and not before.startswith("-")):
            yield word


def explain_unknown(words: Sequence[str], root: Path, targets: Iterable[str] | None = None) -> str | None:
    """Return one line about the first unknown target, with the closest names, or about a repeated list; else None."""
    words = _respell(words)
    for key, separator in (("set=", " "), ("cells=", " "), ("plugins=", ","), ("compare=", "; ")):
        if len(values := [word.removeprefix(key) for word in words if word.startswith(key)]) > 1:
            return f'Snakemake would keep only the last {key}: give it once, as {key}"{separator.join(values)}"'
    names = list_targets(root)
    groups = [path.parent.name for path in (root / "configs").glob("*/items.yaml")]
    for word in find_targets(words, groups) if targets is None else targets:
        if word not in names and word not in INNER:
            nearest = difflib.get_close_matches(word, names, n=3, cutoff=0.0)
            return f"there is no target {word!r}: did you mean {', '.join(nearest)}? {paths.PROGRAM} --help lists all"
    return None


def runs_on_cluster(words: Sequence[str]) -> bool:
    """Return whether a command line sends jobs to other machines, by an executor or by a profile that names one.

    Then `--cores` must not be added: it would limit every job to the number of cores of this machine.
    """
    line = " ".join(_respell(words))
    profiles = [folder / name for name in PROFILE.findall(line) for folder in (Path(), paths.ROOT)]
    texts = [path.read_text(encoding="utf-8") for profile in profiles for path in profile.glob("config*.yaml")]
    return any(map(EXECUTOR.search, (line, *texts)))


def snakemake_arguments(words: Sequence[str]) -> list[str]:
    """Return Snakemake's arguments for a user's command line.

    All cores are used unless the user gives a number. Settings are moved to the end, because Snakemake would treat a
    target after `--config` as a setting.
    """
    words = _respell(words)
    rest = []
    settings = []
    behind = False
    for word in words:
        behind = word in CONFIG or (behind and not word.startswith("-"))
        if behind and "=" in word:
            settings.append(word)
        elif word not in CONFIG:
            rest.append(word)
    cores = [] if any(word in CORES for word in words) or runs_on_cluster(words) else ["--cores", "all"]
    return [*rest, *cores, *(["--config", *settings] if settings else [])]


def is_command(words: Sequence[str], commands: Mapping[str, str]) -> bool:
    """Return whether a command line calls a command of the `unlocked` program instead of building a target.

    `commands` maps the commands to their options. For a name that is both a command and a target, the target is built
    unless one of the command's options is given, as in `report --scale reduced`.
    """
    name = "".join(words[:1])
    given = {word.partition("=")[0] for word in words if word.startswith("--")}
    options = {*commands.get(name, "").split()} - {"--dry-run"}  # also an option of Snakemake
    return name in commands and (name not in ALSO_COMMANDS or bool(given & options))


def build(words: Sequence[str], root: Path) -> None:
    """Replace this process by Snakemake, which runs the workflow in `root` and works in the current folder."""
    if {"-h", "--help"} & {*words}:
        print(f"{USAGE}\n{describe_targets(root)}")
        return
    if wrong := explain_unknown(words, root) or paths.unwritable_message(words):
        sys.exit(f"unlocked: {wrong}")
    if importlib.util.find_spec("snakemake") is None:
        raise ModuleNotFoundError(name="snakemake")
    sys.stdout.flush()
    line = [sys.executable, "-m", "snakemake", "--snakefile", str(root / "Snakefile"), *snakemake_arguments(words)]
    os.execv(sys.executable, line)
