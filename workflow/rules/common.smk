"""The settings of the call, and the functions that give rules their inputs and parameters. They change nothing."""

import os
import shlex
import sys
import time
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

sys.path.insert(0, str(WORKFLOW_FOLDER / "src"))
from unlocked._utils import paths
from unlocked.errors import DataError, SettingError, StorageError, choose
from unlocked.training import allocator


@contextmanager
def errors_as_one_line():
    try:
        yield
    except (SettingError, DataError, StorageError, ModuleNotFoundError) as error:
        sys.exit(f"unlocked: {paths.install_hint(error) or error}")


allocator.collect_seldom()
with errors_as_one_line():
    import fcntl  # Windows lacks it, and gets one line

    from unlocked import revision
    from unlocked.papers import PAPERS
    from unlocked.planning.shipped_files import OWN
    from unlocked.planning.resources import estimate_job
    from unlocked.store.catalogue import Catalogue
    from unlocked.workflow.check import plan_check
    from unlocked.workflow.choice import (
        GROUPS,
        can_use_threads,
        choose_work,
        list_chosen_runs,
        list_items,
        list_waiting,
    )
    from unlocked.workflow.setup import read_setup

    SETUP = read_setup(config)

PLAN = SETUP.plan
RESULTS = SETUP.results
SCALE = PLAN.scale.name
DATA_ROOT = str(PLAN.runtime.get("data_root", "data"))
# A folder for each root: when a parameter changes, Snakemake makes the file again but forgets the jobs that wait for it.
CHECKED = RESULTS / ("data" if DATA_ROOT == "data" else f"data-{revision.digest(DATA_ROOT)}")
STARTED = time.time() if IS_MAIN_PROCESS else float(os.environ.get("UNLOCKED_STARTED", time.time()))
OPTIONS = f"{SETUP.format_options()} --figures {shlex.quote(str(SETUP.figures))}"
# Empty outputs of jobs that have no other. They stay, so such a job has `STARTED` as a parameter and runs in every call.
FLAGS = f".snakemake/flags/{revision.digest(str(RESULTS), str(SETUP.figures))}/{SCALE}"
DISTANCES = f"{RESULTS}/paper/check.txt"
IS_MAIN_SNAKEFILE = Path(MAIN_SNAKEFILE).resolve() == paths.ROOT / "Snakefile"
WAITING = list_waiting(SETUP) if IS_MAIN_PROCESS else set()

# Jobs call `python -m unlocked` with this package and, unless they get a conda environment, with this Python.
os.environ.update(
    PYTHONPATH=os.pathsep.join([str(paths.PACKAGE.parent), os.environ.get("PYTHONPATH", "")]),
    PATH=os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", "")]),
    MPLBACKEND="agg",  # a notebook passes on its own
)
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise each job would compile its imports again
os.environ.pop("SLURM_STEP_NUM_TASKS", None)  # in the shell of `srun -n 4 --pty`, jobs are no ranks of that step

# Limits that `--resources` can change. This machine's GPU trains one run at a time, and so does a cluster's shared job.
if IS_MAIN_PROCESS:
    limit_resource("turns" if get_job_limit() else "gpu", 1)


def count_cores():
    return min(get_core_limit(), os.cpu_count())


def is_check():
    return IS_MAIN_SNAKEFILE and "check" in list_targets()


@cache
def get_check():
    with errors_as_one_line():
        if len(list_targets()) > 1:
            raise SettingError("target", "check", "has settings of its own: build other targets in another call")
        return plan_check(config, None if is_on_cluster() else count_cores())


@cache
def get_choice():
    """Return what this call trains and draws. Snakemake knows the targets once it has read the rules."""
    return get_check().choice if is_check() else choose_for(SETUP)


def choose_for(setup):
    runtime = setup.plan.runtime
    cores = get_core_limit()
    at_once = max(1, cores // int(runtime.get("threads", 1)))
    if is_on_cluster():
        at_once = get_job_limit() or cores
    elif runtime.get("device", "cpu") != "cpu":
        at_once = min(at_once, get_resource_limit("gpu") or at_once)
    with errors_as_one_line():
        choice = choose_work(setup, list_targets(), at_once, 1 if is_on_cluster() else count_cores())
        if setup.pauses or PLAN.study or choice.runs.keys() & setup.catalogue.recorded:
            require_parameters()
    return choice


def require_parameters():
    """Refuse the options with which Snakemake would take the flags of an earlier call for finished work."""
    triggers = list_rerun_triggers()
    if "params" not in triggers:
        raise SettingError("--rerun-triggers", " ".join(triggers), "would skip trainings of this call: add params")
    if drops_metadata():
        raise SettingError("--drop-metadata", True, "would make the next call skip trainings: leave it out")


# Training


def list_run_targets(names, choice=None):
    """Return the files that stand for runs: of those that the call trains, and of those that have a valid record.

    That is the record's summary, which `rule train` makes. A run that may pause has no summary yet, and one whose
    record is outdated has one already, so these are asked for by the flag of `rule advance`.
    """
    catalogue = SETUP.catalogue
    trained = (choice or get_choice()).runs
    targets = []
    for name in names:
        summary = catalogue.folder(name) / "summary.json"
        if name in trained and (SETUP.pauses or summary.is_file()):
            targets.append(f"{FLAGS}/{catalogue.runs[name].paper}/{name}")
        elif name in trained or (summary.is_file() and catalogue.is_valid(name)):
            targets.append(str(summary))
    return targets


def get_run(wildcards):
    runs = PLAN.possible_runs
    with errors_as_one_line():
        return runs.get(wildcards.run) or runs[choose("run", wildcards.run, runs)]


def list_data(wildcards):
    """Return the file of a run's data set."""
    return [ancient(f"{CHECKED}/{get_run(wildcards).data.name}.json")]


def list_data_unless_restored(wildcards):
    """Return `list_data`. A restored run has no such file, or the making of it would start the run's job."""
    is_done = wildcards.run in SETUP.catalogue.recorded and not is_forced(wildcards)
    return [path for path in list_data(wildcards) if not is_done or os.path.exists(path)]


@cache
def rank_runs():
    return {name: rank for rank, name in enumerate(reversed(get_choice().runs))} if IS_MAIN_PROCESS else {}


def count_shared_threads(wildcards):
    """Return the threads of a run that gets idle cores, or 0."""
    if IS_MAIN_PROCESS and get_choice().threads > 1:
        return get_choice().threads if can_use_threads(PLAN, wildcards.run) else 0
    return 0


def request(resource, wildcards, attempt=1):
    """Return what a training job asks for, or None if it needs none of it."""
    return getattr(estimate_job([get_run(wildcards)], attempt), resource) or None


def is_launched(wildcards):
    """Return whether srun starts a run's workers as tasks, perhaps on several nodes. Otherwise its job starts them."""
    is_slurm = submits_to_slurm() if IS_MAIN_PROCESS else "SLURM_JOB_ID" in os.environ
    return is_slurm and get_run(wildcards).processes > 1


def get_group(wildcards):
    """Return the group of a short run, which shares a cluster's job. A time that is set for `train` is for one run."""
    run = get_run(wildcards)
    is_short = run.processes == 1 and run.estimate().seconds < 60 * PLAN.scale.texts.job_minutes / 10
    if not (is_short and is_on_cluster()) or has_set_resource("train", "runtime"):
        return None
    return "short_runs"


def list_forced():
    """Return the runs that options like `--forcerun` name, or `*` for all. A cluster's jobs are told by `onstart`."""
    if not IS_MAIN_PROCESS:
        return os.environ.get("UNLOCKED_FORCED", "").split()
    names = list_forced_names()
    return ["*"] if TRAIN in names else [Path(name).parent.name for name in names]


def is_forced(wildcards):
    return bool({"*", wildcards.run}.intersection(list_forced()))


def format_job_options(wildcards, output):
    """Return the options of a training that differ between the jobs of a call."""
    run = get_run(wildcards)
    words = []
    if threads := count_shared_threads(wildcards):
        words.append(f"--runtime threads={threads}")
    if output[0].startswith(FLAGS):  # a job of `advance`
        words += SETUP.list_deadline_options(STARTED)
    elif is_forced(wildcards):
        words.append("--again")
    if threads or run.runtime.threads > 1 or run.runtime.device != "cpu":  # a fork can have neither threads nor a GPU
        words.append("--alone")
    return " ".join(words)


# Tables and figures


def name_drawn_flag(item):
    """Return the output of an item that is lost with Snakemake's memory of parameters; its other files may be shipped.

    It takes the listing of `cells`.
    """
    return f".snakemake/drawn/{revision.digest(str(SETUP.figures))}/{SCALE}/{item.name}"


def name_due_flag(item):
    """Return the output of an item that has runs to train, since missing inputs alone start no job. It does not stay."""
    return f"{FLAGS}/due/{item.name}"


def list_item_files(item):
    return [*SETUP.list_files(item).values(), name_drawn_flag(item)]


def list_outputs(target, wildcards=None):
    """Return what a group of items needs: the files of those that can be drawn, and the runs of the others, too."""
    choice = get_choice()
    items = list_items(PLAN, target)
    if PLAN.only_shipped:  # also those on request
        items = [item for item in PLAN.items.values() if item in items or target in ("all", item.paper)]
        drawn = [item for item in items if item.name in choice.items] or items  # each job says what is missing
    else:
        drawn = [item for item in items if item.name in choice.items]
    files = [path for item in drawn for path in list_item_files(item)]
    names = {name for item in items for name in item.possible_runs}
    return files + list_run_targets(name for name in choice.runs if name in names)


def list_own_runs(item):
    """Return the runs that an item asks for: those of the plan, and its other cells that have a record."""
    return [name for name in item.possible_runs if name in item.runs or name in SETUP.catalogue.recorded]


def list_shown_runs(item):
    """Return the runs for which an item waits. It also shows the cells that the call trains for another reason."""
    return item.possible_runs if get_choice().is_exact or SETUP.is_limited else list_own_runs(item)


def list_records(item, wildcards=None):
    return list_run_targets(list_shown_runs(item))


def records_of(name):
    """Return the inputs of a user's rule: an item, which has its runs trained, and as `records` their summaries."""
    item = PLAN.item(name)

    def list_inputs(wildcards):
        trained = () if SETUP.pauses else get_choice().runs
        runs = [run for run in list_own_runs(item) if run in trained or SETUP.catalogue.is_valid(run)]
        return {
            "records": [str(SETUP.catalogue.folder(run) / "summary.json") for run in runs],
            "item": list_item_files(item),
        }

    return unpack(list_inputs)


def list_item_packs(item, wildcards):
    """Return the packs from which an item takes runs that are not trained here."""
    packed = SETUP.catalogue.packed.keys() - SETUP.catalogue.recorded - get_choice().runs.keys()
    return [] if packed.isdisjoint(item.possible_runs) else list(map(str, SETUP.catalogue.packs))


def get_drawing_module(item):
    """Return the file of an item's function, unless that is outside of this package."""
    path = paths.PACKAGE.parent.joinpath(*item.config.build.split(".")[:-1]).with_suffix(".py")
    return [str(path)] if path.is_file() else []


def format_cells(item, wildcards, output):
    """Return the command that lists the selected cells of an item with our values, if it has any."""
    selections = [one.selection for one in get_choice().cells if one.item.name == item.name]
    if not selections:
        return "true"
    options = f"{SETUP.format_options(without=['until'])} --figures {shlex.quote(str(SETUP.figures))}"
    return f"python -m unlocked cells {shlex.quote('; '.join(selections))} {options} > {output.drawn}"


def declare_files(item):
    """Return the outputs of an item by suffix. They are kept until they are replaced: shipped ones may be read."""
    files = {suffix: update(path) for suffix, path in SETUP.list_files(item).items()}
    kind = item.config.kind
    shown = "png" if kind == "figure" else "csv"
    files[shown] = report(
        files[shown],
        caption="../report/item.rst",
        category=PAPERS[item.paper].title if item.paper in PAPERS else "Claims of both papers",
        subcategory=f"{kind}s",
        labels={"item": item.title, "kind": kind},
    )
    files["drawn"] = touch(name_drawn_flag(item))
    if WAITING.intersection(list_own_runs(item)):
        files["due"] = temp(touch(name_due_flag(item)))
    return files


def list_table_of_runs():
    """Return the table of runs if the call leaves finished runs of the papers' methods to pack."""
    has_records = bool(get_choice().runs or SETUP.catalogue.recorded)
    is_apart = SETUP.figures == RESULTS / OWN  # a table there would hide runs that are shipped later
    if not has_records or is_apart or SETUP.pauses or PLAN.only_shipped:
        return []
    return [str(SETUP.figures / SCALE / "runs.csv")]


@cache
def list_run_targets_after_tuning():
    """Return the targets of the runs that the tuning of this call has chosen."""
    setup = replace(SETUP, catalogue=Catalogue(PLAN, RESULTS, SETUP.figures))
    names = [name for name in list_chosen_runs(setup) if name not in get_choice().runs]
    return list_run_targets(names, choose_for(setup))


def list_tuned_runs(wildcards):
    checkpoints.tune.get()
    return list_run_targets_after_tuning()


def verbatim(value):
    """Return a parameter whose braces Snakemake does not read as wildcards."""
    return lambda wildcards: value
