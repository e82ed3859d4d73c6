"""All that this workflow assumes of Snakemake beyond its manual. No other file uses the object `workflow`.

Check these names when a new minor release of Snakemake is admitted.
"""

import logging
import signal
import threading
from pathlib import Path

WORKFLOW_FOLDER = Path(str(workflow.current_basedir)).parents[1]  # `workflow.basedir` is an importing workflow's
MAIN_SNAKEFILE = workflow.main_snakefile
IS_MAIN_PROCESS = workflow.is_main_process  # false in a cluster's job, where Snakemake reads the rules again
TRAIN, ADVANCE = map(workflow.modifier.modify_rulename, ("train", "advance"))  # an importing workflow can rename them


# The call. Snakemake knows its targets and its executor only after it has read the rules.


def list_targets():
    return [*map(str, workflow.dag_settings.targets)]


def is_dry_run():
    return workflow.dryrun


def is_verbose():
    return workflow.output_settings.verbose


def is_on_cluster():
    """Return whether trainings run on other machines. A dry run hides the executor, but not its limit of `jobs`."""
    return not (IS_MAIN_PROCESS and workflow.local_exec) or bool(workflow.dryrun and workflow.nodes)


def submits_to_slurm():
    return is_on_cluster() and (workflow.dryrun or workflow.executor_plugin.name == "slurm")


def deploys_software():
    """Return whether jobs get a conda environment or a container."""
    return bool(workflow.deployment_settings.deployment_method)


def list_rerun_triggers():
    return sorted(trigger.item_to_choice() for trigger in workflow.rerun_triggers)


def drops_metadata():
    return bool(workflow.execution_settings and not workflow.execution_settings.keep_metadata)


def list_forced_names():
    """Return the files and rules that options like `--forcerun` name. `--forceall` names the rule of trainings."""
    asked = workflow.dag_settings
    return [TRAIN] if asked.forceall else [*asked.forcerun, *(asked.targets if asked.forcetargets else ())]


# Resources


def get_core_limit():
    """Return `--cores`. The documented `workflow.cores` raises an error without it, as on a cluster."""
    return workflow.resource_settings.cores or 1


def get_job_limit():
    """Return a cluster's `--jobs`, or None."""
    return workflow.nodes


def get_resource_limit(name):
    return workflow.global_resources.get(name).value


def limit_resource(name, amount):
    """Limit a resource, unless `--resources` does."""
    if name not in workflow.global_resources:
        workflow.register_resource(name, amount)


def has_set_resource(rule_name, name):
    """Return whether `--set-resources` or a profile gives a rule this resource."""
    return name in workflow.resource_settings.overwrite_resources.get(rule_name, ())


# What is changed in Snakemake


def share_resources(source, heir):
    """Give a rule the resources of another, with those of `--set-resources`, which `use rule` does not pass on."""
    if workflow.is_rule(source) and workflow.is_rule(heir):  # an importing workflow may use only some rules
        workflow.get_rule(heir).resources = workflow.get_rule(source).resources


def lift_default_rate_limit():
    """Spare a core: with any limit on the rate of jobs, each job adds a timer that never ends (snakemake#3744)."""
    limit = workflow.scheduling_settings.max_jobs_per_timespan
    if limit and (limit.max_jobs, limit.timespan) == (100, 1):
        workflow.scheduler.job_rate_limiter = None


def extend_sigterm_handler(then):
    """Call a function after Snakemake's handler of SIGTERM, which starts no more jobs and waits for the others."""
    stop_scheduling = signal.getsignal(signal.SIGTERM)

    def handle(*arguments):
        stop_scheduling(*arguments)
        then()

    # Snakemake's handler takes a lock, and would wait for ever in the thread that holds it.
    signal.signal(signal.SIGTERM, lambda *arguments: threading.Thread(target=handle, args=arguments).start())


def shorten_terminal_log(has_begun):
    """Hide Snakemake's tables of jobs and resources, and once `has_begun()`, all but its warnings and errors.

    A dry run and the log file stay complete.
    """

    def is_shown(record):
        if record.levelno >= logging.WARNING or workflow.dryrun:
            return True
        return not has_begun() and getattr(record, "event", None) not in ("run_info", "resources_info")

    for handler in logging.getLogger("snakemake.logging").handlers:
        if not isinstance(handler, logging.FileHandler):
            handler.addFilter(is_shown)
