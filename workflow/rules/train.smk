"""Training: one job for each run."""


resource_scopes:
    turns="local",


rule train:
    """Train a run, from its checkpoint if it has one. Does nothing if another workflow has trained it meanwhile."""
    input:
        list_data_unless_restored,
    output:
        update(f"{RESULTS}/{SCALE}/{{paper}}/{{run}}/summary.json"),  # an older one stays until the new one is complete
    log:
        f"{RESULTS}/{SCALE}/{{paper}}/logs/{{run}}.log",
    priority: lambda w: rank_runs().get(w.run, 0)
    group:
        get_group
    conda:
        "../../environment.yml"
    threads: lambda w: count_shared_threads(w) or request("threads", w)
    resources:
        mem_mb=lambda w, attempt: request("mem_mb", w, attempt),
        runtime=lambda w, attempt: request("runtime", w, attempt),
        gpu=lambda w: request("task_gpus" if is_launched(w) else "gpu", w),
        turns=lambda w: 1 if get_group(w) else None,
        mpi=lambda w: "srun" if is_launched(w) else None,
        tasks=lambda w: request("tasks", w) if is_launched(w) else None,
        tasks_per_gpu=lambda w: 1 if is_launched(w) else None,
        cpus_per_task=lambda w: get_run(w).runtime.threads if is_launched(w) else None,
    params:
        # As these take `output`, Snakemake does not train again when they change.
        srun=lambda w, output: f"srun --ntasks={get_run(w).processes}" if is_launched(w) else "",
        settings=lambda w, output: SETUP.format_options(),
        job=format_job_options,
    shell:
        "{params.srun} python -m unlocked train --runs {wildcards.run} {params.settings} {params.job} > {log:q} 2>&1"


use rule train as advance with:
    # Train a run until it pauses or ends, or in place of an outdated record.
    input:
        list_data,
    output:
        touch(f"{FLAGS}/{{paper}}/{{run}}"),
    params:
        call=STARTED,


share_resources(TRAIN, ADVANCE)
