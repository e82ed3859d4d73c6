"""What a call does before its first job and after its last: it starts the helpers of jobs, and informs the user."""

import atexit
import tempfile
from contextlib import suppress

import psutil

from unlocked._utils.console import say
from unlocked.planning.selection import select_cells
from unlocked.store.catalogue import Catalogue
from unlocked.store.integrity import closest_existing
from unlocked.training.cards import SLOTS
from unlocked.workflow import fork_server
from unlocked.workflow.progress import Progress

STATE = {}  # what lives as long as the call


def pause():
    """Ask the jobs on this machine to save a checkpoint. Snakemake alone would wait for them."""
    if is_on_cluster():
        say("no more jobs are submitted; this call ends with those that run, which `scancel` pauses")
        return
    say("pausing: the next call goes on")
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error, ProcessLookupError):
            if os.getpgid(process.pid) == os.getpgrp():  # not the preloaded process, whose forks follow their jobs
                process.terminate()


def is_brief():
    return IS_MAIN_SNAKEFILE and SETUP.settings.log == "brief" and not is_verbose()


if IS_MAIN_PROCESS and is_brief():  # Snakemake's lines would bury ours and the progress bar
    shorten_terminal_log(has_begun=lambda: "progress" in STATE)


def start_call():
    for folder in (RESULTS, SETUP.figures):
        if not os.access(existing := closest_existing(folder), os.W_OK):
            sys.exit(f"unlocked: {existing} cannot be written: make it writable, or --config results=... figures=...")
    if line := SETUP.explain_full_disk():
        sys.exit(f"unlocked: {line}")
    lift_default_rate_limit()
    extend_sigterm_handler(pause)
    STATE["progress"] = Progress(get_choice(), SETUP.settings.hours, has_bar=is_brief() and sys.stderr.isatty())
    STATE["progress"].start(Path(".snakemake"))
    os.environ.update(UNLOCKED_FORCED=" ".join(list_forced()), UNLOCKED_STARTED=str(STARTED))
    if PLAN.runtime.get("device") == "cuda" and not is_on_cluster():
        STATE["slots"] = tempfile.TemporaryDirectory(prefix="unlocked-")
        os.environ[SLOTS] = STATE["slots"].name
    if not (deploys_software() or is_check()):  # otherwise no job could be a fork
        fork_server.listen(PLAN)
    for line in get_choice().notes:
        say(line)


@atexit.register
def show_dry_run():
    """Snakemake calls no hook in a dry run."""
    if is_dry_run() and (get_choice.cache_info().currsize or get_check.cache_info().currsize):
        for line in get_choice().notes:
            say(line)


def end_call(has_failed):
    """Say what was done. Then come the results, or why jobs failed."""
    if not (progress := STATE.get("progress")):
        return
    progress.stop()
    drawn = [PLAN.items[name] for name in progress.drawn]
    for item in drawn:  # Snakemake keeps the temporary files of its targets
        Path(name_due_flag(item)).unlink(missing_ok=True)
    progress.show_summary()
    if is_check() and progress.ended:
        print(Path(DISTANCES).read_text(encoding="utf-8"), end="")
    if not has_failed:
        show_results(drawn)
        return
    for line in filter(None, progress.list_errors() or [SETUP.explain_full_disk()]):
        say(line)


def show_results(drawn):
    """Print the cells that were asked for, or how many have a result, and where the files are."""
    for item in drawn:
        print(Path(name_drawn_flag(item)).read_text(encoding="utf-8"), end="")
    if any(item.cells for item in drawn) and not SETUP.settings.cells:
        catalogue = Catalogue(PLAN, RESULTS, SETUP.figures)
        shown = (map(catalogue.choose_shown, one.cell.possible) for one in select_cells(PLAN, ""))
        filled = [any(map(catalogue.has_result, names)) for names in shown]
        say(f"{sum(filled)} of {len(filled)} cells with a published accuracy have a result at this scale")
    if "report" in list_targets():
        say(f"open {RESULTS / SCALE / 'report.html'}")
    elif len(drawn) > 3:
        say(
            f"tables and figures are in {SETUP.figures / SCALE}; one page of all: {paths.PROGRAM} report --scale {SCALE}"
        )
    elif drawn:
        files = map(SETUP.list_files, drawn)
        say(f"open {' '.join(one.get('pdf') or one['md'] for one in files)}")
