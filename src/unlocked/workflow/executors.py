"""Adapts the training jobs to Snakemake's executor: this machine, or a cluster.

Snakemake chooses the executor after it has read the Snakefile, so this happens when it asks for the first job. What a
cluster needs is set here and not in its profile, because an option on the command line, such as `--set-resources`,
replaces all that the profile says under that name. Imported at every start of Snakemake, so it must not import torch.
"""

from __future__ import annotations

import os
import tempfile
from typing import Any

from unlocked.papers.run import Run
from unlocked.planning.plan import Plan
from unlocked.training.cards import SLOTS
from unlocked.workflow.rules import group_of
from unlocked.workflow.snakemake_patches import limit_group_time

LAUNCHER = "UNLOCKED_LAUNCHER"  # environment variable by which jobs learn what starts their processes
CLUSTER_GPUS = 100_000  # stands for no limit


class Executor:
    """Where the jobs of a plan go, and what they ask for there. `workflow` is Snakemake's object of this name."""

    def __init__(self, plan: Plan, workflow: Any) -> None:
        self.plan = plan
        self.workflow = workflow
        self.is_prepared = False

    def prepare(self) -> None:
        """Set the limits of a cluster if jobs go there. Call it before Snakemake computes the resources of a job."""
        workflow = self.workflow
        if self.is_prepared or not workflow.is_main_process:
            return
        self.is_prepared = True
        # A dry run hides the executor, but still uses threads if the executor is not this machine.
        planned = workflow.dryrun and workflow.nodes is not None and workflow.execution_settings.use_threads
        is_remote = planned or not workflow.local_exec
        os.environ[LAUNCHER] = "srun" if is_remote and (planned or workflow.executor_plugin.name == "slurm") else ""
        if is_remote:
            limit_group_time()
            workflow.register_resource("turns", 1)
            if workflow.global_resources.get("gpu").value == 1:  # the default, which is meant for this machine's GPU
                workflow.register_resource("gpu", CLUSTER_GPUS)
        elif self.plan.runtime.get("device") == "cuda":
            self._slots = tempfile.TemporaryDirectory(prefix="unlocked-")
            os.environ[SLOTS] = self._slots.name

    def launcher(self) -> str:
        """Return the command that starts one process per worker, or an empty string if the job does so itself."""
        return os.environ.get(LAUNCHER, "")

    def group(self, run: Run) -> str | None:
        """Return the group of a run, or None. Runs that leave the GPU idle share no job with runs that need it."""
        group = group_of(self.plan, run)
        return f"{group}_without_gpu" if group and run.device != run.runtime.device else group


def share_gpu_model(*rules: Any) -> None:
    """Give the `gpu_model` of the first rule to those that have none, and take it from jobs that ask for no GPU.

    Slurm would be asked for zero GPUs of that type.
    """
    models = [rule.resources.get("gpu_model") for rule in rules]
    for rule, own in zip(rules, models, strict=True):
        model = own if "gpu_model" in rule.resources else models[0]
        if model.is_evaluable() or model.value:
            rule.resources["gpu_model"] = _only_with(rule.resources["gpu"], model)


def _only_with(gpus: Any, model: Any) -> Any:
    """Return a function for Snakemake that evaluates the resource `model`, or returns None if `gpus` is zero."""

    def evaluate(wildcards: Any, input: Any, attempt: int, threads: int, rulename: str, async_run: Any) -> Any:
        job = {"input": input, "attempt": attempt, "threads": threads, "rulename": rulename, "async_run": async_run}
        return model.evaluate(wildcards, **job).value if gpus.evaluate(wildcards, **job).value else None

    return evaluate
