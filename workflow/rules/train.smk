"""Training: one job per run, which writes the run's record."""

from unlocked.workflow.executors import Executor, share_gpu_model

RECORD = str(setup.results / plan.scale.name / "{paper}" / "{run}" / "summary.json")
# Snakemake counts a job without its output as failed. If runs can pause, the output only says that one had its turn.
TURN = str(setup.results / plan.scale.name / "{paper}" / "logs" / "{run}.turn")
executor = Executor(plan, workflow)


resource_scopes:
    turns="local",


def inputs_of_run(wildcards):
    executor.prepare()  # Snakemake asks for a job's inputs first
    return [ancient(path) for path in call.needs_of_run(wildcards.run)]


rule train:
    """Train a run, from its checkpoint if it has one. Does nothing if another workflow has trained it meanwhile."""
    input:
        inputs_of_run,
    output:
        touch(TURN) if call.choice.pauses else update(RECORD),  # keeps an older record until the new one is complete
    log:
        str(setup.results / plan.scale.name / "{paper}" / "logs" / "{run}.log"),
    wildcard_constraints:
        run=flow.runs_of_one_process(setup),
    priority: lambda w: call.priorities[w.run]
    group:
        lambda w: executor.group(plan.runs[w.run])
    conda:
        "../../environment.yml"
    threads: lambda w: call.choice.threads.get(w.run) or flow.resources_of(plan.runs[w.run]).threads
    resources:
        mem_mb=lambda w, attempt: flow.resources_of(plan.runs[w.run], attempt).mem_mb,
        runtime=lambda w, attempt: flow.resources_of(plan.runs[w.run], attempt).runtime,
        gpu=lambda w: flow.resources_of(plan.runs[w.run]).gpu,
        turns=1,  # runs that share a job on a cluster are trained one after the other
    params:
        launcher="",
        # The argument `output` keeps Snakemake from training again whenever this parameter changes.
        options=lambda w, output: call.options_of(w.run),
    shell:
        "{params.launcher} python -m unlocked train --runs {wildcards.run} {params.options} > {log:q} 2>&1 || "
        "python -m unlocked.workflow.kill_notice $? {wildcards.run} >> {log:q} 2>&1"


use rule train as train_processes with:
    # For runs with one process per worker. By default the job starts these processes itself. With Slurm, `mpi` is
    # srun, which starts them as tasks, possibly on several nodes, each with its own cores and GPU.
    wildcard_constraints:
        run=flow.runs_of_processes(setup),
    group:
        None
    # Parameters that are missing here are inherited from `train`; resources are not.
    resources:
        mem_mb=lambda w, attempt: flow.resources_of(plan.runs[w.run], attempt).mem_mb,
        runtime=lambda w, attempt: flow.resources_of(plan.runs[w.run], attempt).runtime,
        gpu=lambda w: flow.resources_of(plan.runs[w.run]).task_gpus,
        tasks=lambda w: flow.resources_of(plan.runs[w.run]).tasks,
        tasks_per_gpu=1,
        cpus_per_task=plan.runtime.get("threads", 1),
        mpi=lambda w: executor.launcher(),
    params:
        launcher=lambda w, resources: f"{resources.mpi} --ntasks={resources.tasks}" if resources.mpi else "",


# A workflow that imports this one may have renamed the rules, or left one out.
names = map(workflow.modifier.modify_rulename, ("train", "train_processes", "data"))
share_gpu_model(*(workflow.get_rule(name) for name in names if workflow.is_rule(name)))
