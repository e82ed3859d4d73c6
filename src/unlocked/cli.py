"""Defines the commands of the `unlocked` program, some of which are also called by the workflow.

Each command is a function in `GROUPS`, with the names of its options. Its docstring is its help text. Imports are lazy,
so that `--help` is fast, and so that `reproduce.py` can import this module before any package is installed.
"""

import argparse
import atexit
import json
import logging
import os
import subprocess
import sys
import time
import traceback
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from unlocked import __version__
from unlocked._utils import paths
from unlocked._utils.console import LISTENERS, forward_notice, say, tell_workflow
from unlocked.errors import (
    DataError,
    Interrupted,
    MachineError,
    SettingError,
    StorageError,
    choose,
    format_with_type,
    to_storage_error,
)
lazy from unlocked import launcher
lazy from unlocked._utils.units import human_time
lazy from unlocked.analysis import claims as claim_tests
lazy from unlocked.items.copies import note_copies
lazy from unlocked.items.output import write_text
lazy from unlocked.papers import PAPERS
lazy from unlocked.papers.run import Run
lazy from unlocked.planning.config import read_runtime, run_from_file
lazy from unlocked.planning.plan import Plan, get_plan
lazy from unlocked.planning.sheet import list_scale_names
lazy from unlocked.plugins import explain_error
lazy from unlocked.report import build, gallery, html, runs_table
lazy from unlocked.report import docs as manual
lazy from unlocked.report.cells import format_cells, list_cells
lazy from unlocked.report.check_report import print_check
lazy from unlocked.report.pending import MissingRuns, write_placeholder
lazy from unlocked.report.sources import Sources, plan_nothing
lazy from unlocked.store import integrity
lazy from unlocked.store.folders import list_folders
lazy from unlocked.tracking import reports, sync
lazy from unlocked.training import allocator, runner
lazy from unlocked.training.cards import claim_card
lazy from unlocked.training.evaluation import find_and_evaluate, format_evaluation
lazy from unlocked.vision import data as data_sets
lazy from unlocked.workflow import commands_docs, fork_server, settings_docs
lazy from unlocked.workflow import doctor as examination
lazy from unlocked.workflow.reproduce import run_snakemake

Action = Callable[[argparse.Namespace], int | None]  # a command; returns an exit code, or None for 0
EXPLAINED_ERRORS = (SettingError, DataError, MachineError, StorageError)  # errors whose messages say what to do
MANY: dict[str, Any] = {"nargs": "*", "action": "extend"}
PAIRS = {**MANY, "default": [], "metavar": "KEY=VALUE"}
FLAG = {"action": "store_true"}
ZIP = {"type": Path, "nargs": "?", "const": Path(), "metavar": "ZIP"}
OPTIONS: dict[str, dict[str, Any]] = {  # arguments of `add_argument` by option
    "name": {"metavar": "NAME", "help": "which one"},
    "names": {"nargs": "+", "metavar": "NAME", "help": "one or more names"},
    "selection": {"nargs": "*", "metavar": "ITEM|SETTING=VALUE", "help": "e.g. acid_table_4 workers=32,64 seed=0"},
    "words": {"nargs": argparse.REMAINDER, "help": "targets, --config KEY=VALUE, and other options of Snakemake"},
    "file": {"metavar": "FILE", "help": "the study, a YAML file"},
    "configs": {"nargs": "*", "default": [], "type": Path, "metavar": "CONFIG", "help": "settings files, one per run"},
    "--scale": {"default": "quick", "help": "quick, photographs, paper, or your sheet FILE.csv (default: %(default)s)"},
    "--set": {**PAIRS, "help": "override columns of the sheet, e.g. seeds=[0,1,2]"},
    "--runtime": {**PAIRS, "help": "how runs are executed, e.g. device=cuda"},
    "--results": {"type": Path, "default": Path("results"), "help": "folder of the run records"},
    "--figures": {"type": Path, "default": Path("paper_figures"), "help": "folder of the tables and figures"},
    "--root": {"type": Path, "default": Path("data"), "help": "folder of the data sets"},
    "--out": {"type": Path, "help": "write to this file"},
    "--change": {**PAIRS, "help": "change settings of the config files, e.g. optim.lr=0.1"},
    "--items": {**MANY, "metavar": "NAME", "help": "figures and tables that need these runs (default: as in the plan)"},
    "--json": {**FLAG, "help": "print JSON"},
    "--paper": {"metavar": "KEY", "help": "list only this paper's figures, tables and runs"},
    "--runs": {**MANY, "metavar": "ID", "help": "ids of runs in the plan, instead of config files"},
    "--study": {"type": Path, "metavar": "FILE", "help": "the study whose plan has the --runs"},
    "--against": {"type": Path, "metavar": "FILE", "help": "compare the results with those in this table of runs"},
    "--restore": {**ZIP, "help": "create the records of the shipped runs, or the runs in a file of --out"},
    "--gallery": {**FLAG, "help": "write all tables and figures on a Markdown page, instead of the HTML report"},
    "--wandb": {**FLAG, "help": "write the W&B reports, offline, instead of the HTML report"},
    "--upload": {**FLAG, "help": "with --wandb: upload the runs and save the reports"},
    "--dry-run": {**FLAG, "help": "with --wandb: show what --upload would send"},
    "--turns": {"type": int, "default": 7, "help": "number of timings of each implementation (default: 7)"},
    "--width": {"type": float, "default": 1.0, "help": "width of the network in forward_gradient (default: 1)"},
    "--write": {**FLAG, "help": "update the generated files"},
    "--again": {**FLAG, "help": "also train runs that already have a record"},
    "--deadline": {"type": float, "metavar": "TIME", "help": "pause at this Unix time: $(date -d '2 hours' +%%s)"},
    "--small": {**FLAG, "help": "with --out: weights in half precision, without the optimiser's momentum"},
    "--pending": {**FLAG, "help": "if an item lacks runs, write a placeholder that says so instead of failing"},
    "run": {"metavar": "RUN", "help": "id of a finished run, yours or shipped, or the folder of its record"},
    "--alone": {**FLAG, "help": "run in this process, not in a fork of the workflow's preloaded process"},
    "socket": {"type": int, "metavar": "SOCKET", "help": "file descriptor of the socket to which jobs connect"},
}


def read_plan(arguments: argparse.Namespace, only: Sequence[str] | None = None) -> Plan:
    return get_plan(arguments.scale, arguments.set, read_runtime(arguments.runtime), only, vars(arguments).get("study"))


def read_sources(arguments: argparse.Namespace, only: Sequence[str] | None = None) -> Sources:
    return Sources(read_plan(arguments, only), arguments.results, arguments.figures)


def read_any_sources(arguments: argparse.Namespace) -> Sources:
    """Return the sources of a scale, which needs no file if the results have runs of it."""
    if arguments.set or arguments.scale in list_scale_names() or not list_folders(arguments.results, arguments.scale):
        return read_sources(arguments)
    return Sources(plan_nothing(arguments.scale, read_runtime(arguments.runtime)), arguments.results, arguments.figures)


def write_output(path: Path | None, text: str) -> None:
    if path is not None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def plan(arguments: argparse.Namespace) -> None:
    """List all figures, tables and runs with their expected costs."""
    plan = read_plan(arguments)
    described = plan.describe(arguments.paper and choose("--paper", arguments.paper, PAPERS))
    if arguments.json:
        print(json.dumps(described, indent=1))
        return
    print(f"scale {described['scale']}: {described['about']}")
    for item in described["items"]:
        apart = " (on request, not in the total)" if item["on_request"] else ""
        print(f"  {item['name']:<40} {len(item['runs']):>5} runs  {item['title']}{apart}")
    print("runs")
    for run in described["runs"]:
        cost = f"{run['gradients']:>9} gradients {human_time(run['seconds']):>8} {run['memory_mb']:>7} MB"
        print(f"  {run['id']:<60} {cost}")
    total = described["total"]
    on_gpu = any(text.startswith("device=cuda") for text in arguments.runtime)
    cost = f"about {human_time(total['seconds'])} on one {'GPU' if on_gpu else 'core'} (to a factor of two)"
    print(f"{total['items']} items, {total['runs']} runs, {total['gradients']} gradients, {cost}")
    for paper, warning in plan.scale.texts.warnings.items():
        if arguments.paper in (None, paper):
            print(warning)


def data(arguments: argparse.Namespace) -> None:
    """Load data sets, downloading them if necessary, and print their sizes and checksums."""
    if arguments.out and len(arguments.names) > 1:
        raise SettingError("--out", str(arguments.out), "holds one data set: call the command for each")
    for name in arguments.names:
        loaded = data_sets.load(name, arguments.root)
        sizes = {"train": len(loaded.train), "test": len(loaded.test), "classes": loaded.classes, "pixels": loaded.size}
        names = {"class_names": loaded.class_names, "note": loaded.copies} if loaded.class_names else {}
        facts = {"name": name, "source": loaded.source, "checksum": loaded.checksum, **sizes, **names}
        write_output(arguments.out, f"{json.dumps(facts, indent=1)}\n")
        text = json.dumps(facts, indent=1, ensure_ascii=False)
        print(text.encode(errors="backslashreplace").decode())  # names of files need not be valid Unicode


def select_runs(arguments: argparse.Namespace) -> tuple[list[Run], dict[str, list[str]]]:
    """Return the runs that `train` has to train, and the items that need each run, keyed by run id."""
    if arguments.change and not arguments.configs:
        raise SettingError("--change", arguments.change[0], "is for config files: runs of the plan take --set")
    if arguments.set and arguments.configs:
        raise SettingError("--set", arguments.set[0], "is for runs of the plan: config files take --change")
    if arguments.study and arguments.configs:
        raise SettingError("--study", str(arguments.study), "is for --runs: leave it out")
    if arguments.configs:
        return [run_from_file(path, arguments.change, arguments.runtime) for path in arguments.configs], {}
    if not arguments.runs:
        raise SettingError("train", "", "needs config files or --runs")
    plan = read_plan(arguments).including(arguments.runs)
    names = [choose("run", name, plan.runs) for name in arguments.runs]
    return [plan.runs[name] for name in names], {name: plan.items_of(name) for name in names}


def train(arguments: argparse.Namespace) -> None:
    """Train runs described in config files, or runs of the plan."""
    if arguments.deadline is not None and time.time() >= arguments.deadline:  # before the slow imports
        print("the deadline has passed: nothing is trained")
        for name in arguments.runs or ():
            tell_workflow(run=name, is_paused=True)
        return
    runs, items = select_runs(arguments)
    is_given = arguments.configs and arguments.scale != OPTIONS["--scale"]["default"]
    if is_given and (others := {run.scale for run in runs} - {arguments.scale}):
        raise SettingError("--scale", arguments.scale, f"is for runs of the plan; these files say {min(others)}")
    items |= {run.id: arguments.items for run in runs if arguments.items}
    LISTENERS.add(forward_notice)
    with claim_card(runs) as placed:
        done = runner.train(placed, arguments.results, items, arguments.again, arguments.deadline)
    if (here := launcher.set_rank_variables()) is not None and here.rank:
        return  # only rank 0 reports
    may_pause = [run for run in runs if arguments.deadline or run.runtime.until]
    left = {run.id for run in may_pause if not integrity.is_valid(integrity.folder_of(arguments.results, run), run)}
    for run in runs:
        tell_workflow(run=run.id, is_paused=run.id in left)
    paused = f", {len(left)} left for the next call" if left else ""
    print(f"{len({*done} - left)} of {len(runs)} runs trained, {len(runs) - len({*done} | left)} already there{paused}")


def evaluate(arguments: argparse.Namespace) -> None:
    """Compute the test accuracy of a finished run again, from its weights."""
    result = find_and_evaluate(arguments.run, arguments.results, read_runtime(arguments.runtime))
    print(json.dumps(result, indent=1) if arguments.json else format_evaluation(result))


def reproduce(arguments: argparse.Namespace) -> None:
    """Build tables and figures, e.g. acid_figure_1, training what they need. `reproduce --help` lists them."""
    run_snakemake(arguments.words)


def study(arguments: argparse.Namespace) -> None:
    """Compare your methods as a file describes it: tune, train, and write a table and figures."""
    if {"-n", "--dry-run", "--dryrun"} & {*arguments.words} and "log=full" not in arguments.words:
        logging.disable(logging.INFO)  # Snakemake's list of jobs would bury the line with the runs and their time
    run_snakemake([*arguments.words, "--config", f"study={arguments.file}"])


def cells(arguments: argparse.Namespace) -> None:
    """List cells of the papers with the published value, ours, the cost here and the command that trains them."""
    sources = read_sources(arguments)
    selection = " ".join(arguments.selection)
    rows = list_cells(sources, selection)
    print(json.dumps(rows, indent=1) if arguments.json else format_cells(sources, rows, selection))


def curves(arguments: argparse.Namespace) -> int:
    """Compare runs with the published curves of forward gradients; --out draws both. Exits with 1 if one differs."""
    return 0 if print_check(read_sources(arguments), " ".join(arguments.selection), arguments.out) else 1


def item(arguments: argparse.Namespace) -> int:
    """Create figures and tables from the recorded and the shipped runs."""
    plan = read_plan(arguments, arguments.names)
    return max(run_command(partial(draw_item, plan, name), arguments) for name in arguments.names)


def draw_item(plan: Plan, name: str, arguments: argparse.Namespace) -> None:
    """Create one figure or table. The message of any error names it."""
    try:
        print(*build.build(plan.item(name), plan, arguments.results, arguments.figures), sep="\n")
    except Exception as error:
        if not (isinstance(error, MissingRuns) and arguments.pending):
            error.add_note(f"{name} was not drawn")
            raise
        print(*write_placeholder(plan.item(name), read_sources(arguments, arguments.names)), sep="\n")
    tell_workflow(item=name)


def serve(arguments: argparse.Namespace) -> None:
    """Run the jobs of a workflow in forks of one preloaded process. The workflow starts this itself."""
    fork_server.serve(arguments.socket, main)


def runs(arguments: argparse.Namespace) -> None:
    """Pack runs with a table of them, compare them with an earlier table, or restore packed runs."""
    if arguments.small and not arguments.out:
        raise SettingError("--small", True, "is for checkpoints and weights, which need a file of their own: add --out")
    all_scales = arguments.scale is None
    arguments.scale = arguments.scale or OPTIONS["--scale"]["default"]
    sources = read_any_sources(arguments)
    if arguments.restore:
        print(runs_table.restore(sources, arguments.restore))
    elif arguments.against:
        print(runs_table.compare_results(sources, arguments.against, all_scales))
    else:
        out = arguments.out or arguments.figures / sources.plan.scale.name / "runs.csv"
        print(runs_table.write(sources, out, arguments.small, all_scales))


def claims(arguments: argparse.Namespace) -> None:
    """Judge the parts of the papers' claims by the recorded and shipped runs of one scale."""
    sources = read_sources(arguments, ["claims_verdicts"])
    frames, others = sources.gather([*sources.plan.runs])
    if note := note_copies(frames.runs, others):
        say(note.strip())
    judged = claim_tests.tabulate_verdicts(sources.plan.claims, frames)
    rows = json.loads(judged.to_json(orient="records"))  # pandas turns NaN into null
    print(json.dumps(rows, indent=1, ensure_ascii=False) if arguments.json else claim_tests.as_text(judged))


def report(arguments: argparse.Namespace) -> None:
    """Write the HTML report, the gallery or the W&B reports."""
    if not arguments.wandb and (arguments.upload or arguments.dry_run):
        raise SettingError("--upload" if arguments.upload else "--dry-run", True, "is for the W&B reports: add --wandb")
    if arguments.gallery and arguments.wandb:
        raise SettingError("--gallery", True, "writes another report than --wandb: give one of them")
    sources = read_any_sources(arguments) if arguments.wandb else read_sources(arguments)
    if arguments.gallery:
        out = arguments.out or arguments.figures / sources.plan.scale.name / "gallery.md"
        print(gallery.write_gallery(sources, out))
    elif not arguments.wandb:
        print(html.write(sources, arguments.out or arguments.results / sources.plan.scale.name / "report.html"))
    elif arguments.dry_run:
        print(f"would upload {reports.describe_upload(sources, reports.find_destination(sources))}")
    else:
        print(*reports.write(sources), sep="\n")
        for address in reports.upload(sources) if arguments.upload else ():
            print(address)


def browse(arguments: argparse.Namespace) -> None:
    """Write a scale's runs into one folder, to view them in the terminal with `wandb leet`."""
    folder = sync.browse(read_any_sources(arguments))
    print(f"{len([*folder.glob('[!.]*')])} runs in {folder}; curves in the terminal: wandb leet {folder}")


def bench(arguments: argparse.Namespace) -> int:
    """Measure the speed of this code relative to a baseline: gossip, processes or forward_gradient."""
    if arguments.width != 1 and arguments.name != "forward_gradient":
        raise SettingError("--width", arguments.width, "is for the benchmark forward_gradient: leave it out")
    name = choose("bench", arguments.name, ("gossip", "processes", "forward_gradient"))
    options = ["--turns", str(arguments.turns), "--width", str(arguments.width)]
    words = [sys.executable, str(paths.ROOT / "benchmarks" / "ratios.py"), name, *options]
    return subprocess.call([*words, "--json"] if arguments.json else words)


def doctor(arguments: argparse.Namespace) -> None:
    """Show what this machine can run, and what is missing."""
    findings = [*examination.examine(arguments.root, arguments.results)]
    print(
        json.dumps({"findings": [*map(vars, findings)]}, indent=1) if arguments.json else "\n".join(map(str, findings))
    )


def docs(arguments: argparse.Namespace) -> None:
    """Check that the results in README and docs match the shipped ones, or update them."""
    sources = read_sources(arguments)
    if arguments.write:
        print(*manual.update_files(sources), sep="\n")
    elif old := manual.list_stale(sources):
        raise DataError(f"stale: {', '.join(map(str, old))}; renew: unlocked docs --write")


def settings(arguments: argparse.Namespace) -> None:
    """List all settings."""
    page = settings_docs.render_page()
    print(write_text(paths.writable_path(settings_docs.PAGE), page) if arguments.write else page)
    if arguments.write:
        print(write_text(paths.writable_path(commands_docs.PAGE), commands_docs.render_page(parser())))


PLANNED = "--scale --set --runtime"
RECORDED = f"{PLANNED} --results --figures"
GROUPS: dict[str, dict[Action, str]] = {  # commands by purpose, with their options; a|b exclude each other
    "build and look": {
        reproduce: "words",
        study: "file words",
        cells: f"selection {RECORDED} --json",
        report: f"{RECORDED} --gallery --out|--wandb --upload --dry-run",
        browse: RECORDED,
        claims: f"{RECORDED} --json",
    },
    "train and compare": {
        train: f"configs|--runs {RECORDED} --study --change --items --again --alone --deadline",
        runs: f"{RECORDED} --out|--against|--restore --small",
        curves: f"selection {RECORDED} --out",
        evaluate: "run --results --runtime --json",
        data: "names --root --out",
    },
    "plan": {
        doctor: "--results --figures --root --json",
        plan: f"{PLANNED} --paper --json",
        settings: "--write",
    },
    "for maintainers": {
        docs: f"{RECORDED} --write",
        bench: "name --turns --width --json",
        item: f"names {RECORDED} --pending",
        serve: "socket",
    },
}
COMMANDS = {action: options.replace("|", " ") for group in GROUPS.values() for action, options in group.items()}
_SCALES: dict[Action, dict[str, Any]] = {  # commands with another `--scale`
    docs: {"default": "photographs"},
    curves: {"default": "paper"},
    runs: {"default": None, "help": "any folder in the results (default: all for --out and --against, else quick)"},
}


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(2, f"unlocked: {message}; see {self.prog} --help\n")


def list_commands() -> str:
    """Return the list of commands for `--help`."""
    lines = []
    for title, group in GROUPS.items():
        lines += ["", f"{title}:", *(f"  {action.__name__:<10} {action.__doc__}" for action in group)]
    return "\n".join([*lines, "", "unlocked COMMAND --help lists its options"])


def parser() -> argparse.ArgumentParser:
    about = f"From config to figure, in one step or step by step.\n{list_commands()}"
    raw = argparse.RawDescriptionHelpFormatter
    program = Parser(prog="unlocked", description=about, formatter_class=raw, usage="unlocked COMMAND ...")
    program.add_argument("--version", action="version", version=f"unlocked {__version__}")
    commands = program.add_subparsers(dest="command", required=True, metavar="COMMAND", help=argparse.SUPPRESS)
    for action, options in (pair for group in GROUPS.values() for pair in group.items()):
        arguments: dict[str, Any] = {"prog": f"unlocked {action.__name__}"}
        if action is reproduce:  # all its options are Snakemake's
            arguments |= {"add_help": False, "prefix_chars": "\0"}
        command = commands.add_parser(action.__name__, description=action.__doc__, **arguments)
        for names in options.split():
            place = command.add_mutually_exclusive_group() if "|" in names else command
            for name in names.split("|"):
                place.add_argument(name, **OPTIONS[name] | (_SCALES.get(action, {}) if name == "--scale" else {}))
        command.set_defaults(action=action)
    return program


def insert_reproduce(words: Sequence[str]) -> list[str]:
    """Return the arguments of `unlocked` for those of `reproduce.py`, which name a command or else targets.

    A name that is both is the target, unless one of the command's options is given, as in `report --scale photographs`.
    """
    options = {action.__name__: set(names.split()) - {"--dry-run"} for action, names in COMMANDS.items()}
    name = "".join(words[:1])
    is_target = name in ("runs", "claims", "report")
    if name in options and (not is_target or options[name] & {word.partition("=")[0] for word in words}):
        return list(words)
    return ["reproduce", *words]


def run_command(action: Callable[[argparse.Namespace], int | None], parsed: argparse.Namespace) -> int:
    """Run a command and return its exit code.

    An error that the user can fix is printed as one line. A command stopped by a signal returns 128 plus the signal's
    number, as shells expect.
    """
    try:
        return action(parsed) or 0
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except Exception as error:
        code, line = format_error(error, parsed)
        if not isinstance(error, ImportError):  # Python's notes on lazy imports would hide what to install
            line = ": ".join([*getattr(error, "__notes__", ()), line])
        print(f"unlocked: {line}", file=sys.stderr)
        tell_workflow(error=line)
        return code


def _find_written_folder(parsed: argparse.Namespace) -> Path:
    """Return where a command writes. Only `item`, `docs` and the packing or gallery of a scale write to `--figures`."""
    action = getattr(parsed, "action", None)
    draws = action in (item, docs) or (action is runs and not parsed.restore) or getattr(parsed, "gallery", False)
    names = ("out", "figures" if draws else "results", "root")
    return Path(next(filter(None, (getattr(parsed, name, None) for name in names)), Path.cwd()))


def format_error(error: Exception, parsed: argparse.Namespace) -> tuple[int, str]:
    """Return the exit code and the message for an error. The traceback of an unexpected error is printed first."""
    if isinstance(error, Interrupted):
        return 128 + error.number, f"{error}; a checkpoint is kept and the next call continues"
    place = _find_written_folder(parsed)  # a failed write does not say which file it was for
    if hint := paths.install_hint(error):
        return 2, hint
    if explained := error if isinstance(error, EXPLAINED_ERRORS) else to_storage_error(error, place):
        return 2, str(explained)
    if line := explain_error(error):
        return 2, line
    traceback.print_exc()
    return 1, format_with_type(error)


def _skip_leak_report(codes: list[int]) -> None:
    """End the process before Python unloads Triton, which torch imports and which would list its "leaked" objects."""
    if codes and "triton" in sys.modules:
        with suppress(OSError):
            sys.stdout.flush()
        os._exit(codes[0])


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command and return its exit code."""
    codes: list[int] = []
    if arguments is None:  # called as a program
        atexit.register(_skip_leak_report, codes)
        os.environ["MPLBACKEND"] = "agg"  # a notebook passes on its own, which this environment may lack
        warnings.filterwarnings("ignore", "`torch.jit.script`", FutureWarning)  # of torch's own forward mode
    parsed = parser().parse_args(arguments)
    paths.find_home()
    if arguments is None:  # a program that calls `main` keeps its allocator as it is
        allocator.collect_seldom()
        if parsed.action is train:
            allocator.keep_freed_memory()
    if parsed.action in (train, doctor) and parsed.figures != OPTIONS["--figures"]["default"]:
        say(f"--figures has no effect on {parsed.command}")
    codes.append(run_command(parsed.action, parsed))
    return codes[0]
