"""What a call does before its first job and after its last: it starts the helpers of jobs, and informs the user."""

import atexit
import shutil
import signal
import tempfile
import threading
from contextlib import suppress

import psutil

from unlocked._utils.console import say
from unlocked.planning.selection import select_cells
from unlocked.store.catalogue import Catalogue
from unlocked.store.integrity import closest_existing
from unlocked.training.cards import SLOTS
from unlocked.workflow import fork_server
from unlocked.workflow.progress import Progress
from unlocked.workflow.scheduler import allow_one_timer

STATE = {}  # what lives as long as the call


def pause(stop, *arguments):
    """Start no more jobs, and ask those on this machine to save a checkpoint. Snakemake alone would wait for them."""
    stop(*arguments)
    if is_on_cluster():
        say("no more jobs are submitted; this call ends with those that run, which `scancel` pauses")
        return
    say("pausing: the next call goes on")
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error, ProcessLookupError):
            if os.getpgid(process.pid) == os.getpgrp():  # not the preloaded process, whose forks follow their jobs
                process.terminate()


def start_call():
    setup = get_setup()
    for folder in (setup.results, setup.figures):
        if not os.access(existing := closest_existing(folder), os.W_OK):
            sys.exit(f"unlocked: {existing} cannot be written: make it writable, or --config results=... figures=...")
    if line := setup.explain_full_disk():
        sys.exit(f"unlocked: {line}")
    atexit.register(shutil.rmtree, CALL_FOLDER, ignore_errors=True)
    allow_one_timer(workflow.scheduler)
    # Snakemake's handler takes a lock, and would wait for ever in the thread that holds it.
    stop = signal.getsignal(signal.SIGTERM)
    signal.signal(signal.SIGTERM, lambda *arguments: threading.Thread(target=pause, args=(stop, *arguments)).start())
    if not workflow.deployment_settings.deployment_method:  # otherwise jobs have an environment of their own
        fork_server.listen(setup.plan)
    os.environ.update(UNLOCKED_FORCED=" ".join(list_forced()))
    if setup.plan.runtime.get("device") == "cuda" and not is_on_cluster():
        STATE["slots"] = tempfile.TemporaryDirectory(prefix="unlocked-")
        os.environ[SLOTS] = STATE["slots"].name
    is_ours = Path(workflow.main_snakefile).resolve() == paths.ROOT / "Snakefile"
    is_brief = is_ours and setup.settings.log == "brief" and not workflow.output_settings.verbose
    STATE["progress"] = Progress(workflow, setup, get_choice().runs, is_brief)
    for line in get_choice().notes:
        say(line)


@atexit.register
def show_dry_run():
    """Snakemake calls no hook in a dry run."""
    if workflow.dryrun and get_choice.cache_info().currsize:
        for line in get_choice().notes:
            say(line)


def end_call():
    if progress := STATE.get("progress"):
        progress.end()


def show_results():
    """Print the cells that were asked for, or how many have a result, and where the files are."""
    drawn = [PLAN.items[job.rule.name] for job in STATE["progress"].drawings] if STATE else []
    for item in drawn:
        if listing := list_flag_files(item).get("redraw"):
            print(Path(listing).read_text(encoding="utf-8"), end="")
    if any(item.cells for item in drawn) and not SETUP.settings.cells:
        catalogue = Catalogue(PLAN, RESULTS, SETUP.figures)
        filled = [any(map(catalogue.has_result, one.cell.possible)) for one in select_cells(PLAN, "")]
        say(f"{sum(filled)} of {len(filled)} cells with a published accuracy have a result at this scale")
    if "report" in workflow.dag_settings.targets:
        say(f"open {RESULTS / SCALE / 'report.html'}")
    elif len(drawn) > 3:
        say(
            f"tables and figures are in {SETUP.figures / SCALE}; one page of all: {paths.PROGRAM} report --scale {SCALE}"
        )
    elif drawn:
        files = map(SETUP.list_files, drawn)
        say(f"open {' '.join(one.get('pdf') or one['md'] for one in files)}")
