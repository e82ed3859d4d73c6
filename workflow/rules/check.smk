"""The check against the published curves of forward gradients (docs/check.md)."""

if IS_MAIN_SNAKEFILE:  # a workflow that imports this one may have a rule of this name

    rule check:
        """Train the start of a run at the paper's setting, draw it on the published curves, and fail if they differ."""
        input:
            lambda w: [ancient(f"{CHECKED}/{name}.json") for name in {run.data.name for run in get_check().runs}],
        log:
            errors=f"{RESULTS}/paper/logs/check.log",
            distances=DISTANCES,
        conda:
            "../../environment.yml"
        threads: lambda w: max(get_check().choice.threads, estimate_job(get_check().runs).threads)
        resources:
            mem_mb=lambda w, attempt: estimate_job(get_check().runs, attempt).mem_mb,
            runtime=lambda w, attempt: estimate_job(get_check().runs, attempt).runtime,
            gpu=lambda w: estimate_job(get_check().runs).gpu or None,
        params:
            training=lambda w: get_check().format_training(STARTED),
            comparison=lambda w: get_check().format_comparison(),
            picture=f"{RESULTS}/paper/check.png",
        shell:
            "python -m unlocked train {params.training} > {log.errors:q} 2>&1\n"
            "python -m unlocked curves {params.comparison} --out {params.picture:q} > {log.distances:q} 2>> {log.errors:q}"
