"""The command `unlocked reproduce`: Snakemake with our Snakefile, in the current folder and on all cores."""

import argparse
import difflib
import sys
from collections import Counter
from collections.abc import Sequence

lazy from snakemake.cli import main, parse_args

from unlocked._utils import paths
from unlocked.errors import SettingError, StorageError
from unlocked.planning.config import CONFIGS, read_yaml
from unlocked.workflow.choice import GROUPS, OF_EVERYTHING

USAGE = """unlocked reproduce [TARGET ...] [--config KEY=VALUE ...] [options of Snakemake]

Builds tables and figures in the current folder with all that they need, from data to records; without a target all of
them. What is there already is not made again. All cores are used unless `--cores N` says otherwise.
"""


def list_targets() -> list[str]:
    """Return the names of everything that can be built."""
    items = [f"{path.parent.name}_{key}" for path in sorted(CONFIGS.glob("*/items.yaml")) for key in read_yaml(path)]
    return [*OF_EVERYTHING, "check", *GROUPS, *items]


def complete_arguments(words: Sequence[str]) -> list[str]:
    """Return Snakemake's arguments for a user's. Raises `SettingError` for an unknown target or a repeated setting.

    Snakemake itself would keep only the last `--config`, and take a target behind it for a setting.
    """
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--config", "-C", nargs="*", action="extend", default=[])
    given, options = parser.parse_known_args(words)
    settings = [word for word in given.config if "=" in word]
    for key, count in Counter(word.partition("=")[0] for word in settings).items():
        if count > 1:
            raise SettingError("--config", key, f"is given {count} times: give it once, with all its values")
    arguments = [*(word for word in given.config if "=" not in word), *options]
    arguments += ["--snakefile", str(paths.ROOT / "Snakefile")]
    _, parsed = parse_args(arguments)
    known = list_targets()
    for target in parsed.targets or ():
        if target.isidentifier() and target not in known:
            nearest = ", ".join(difflib.get_close_matches(target, known, cutoff=0.0))
            raise SettingError("target", target, f"does not exist: did you mean {nearest}?")
    if parsed.executor in (None, "local") and not (parsed.cores or parsed.jobs):  # would also limit a cluster's jobs
        arguments += ["--cores", "all"]
    return [*arguments, "--config", *settings] if settings else arguments


def run_snakemake(words: Sequence[str]) -> None:
    """Run the workflow, and end the process with its exit code."""
    if {"-h", "--help"} & {*words}:
        print(f"{USAGE}\nWhat can be built: {', '.join(list_targets())}.")
        return
    if line := paths.unwritable_message(words):
        raise StorageError(line)
    sys.exit(main(complete_arguments(words)))
