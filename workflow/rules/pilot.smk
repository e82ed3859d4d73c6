"""The learning-rate sweep, which chooses a learning rate for each method. No claim uses the seeds of its runs.

Run it again as long as it reports that some choices are not settled.
"""


rule pilot:
    """Train the runs of the sweep, and write the chosen learning rates to a file that the scale reads."""
    input:
        lambda w: list_goals(PLAN.runs_of_pilot),
    output:
        # The file of learning rates is no output: Snakemake would remove it before the job, which has to read it.
        touch(f"{CALL_FOLDER}/pilot.done"),
    log:
        f"{RESULTS}/{SCALE}/logs/pilot.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        options=verbatim(OPTIONS),
    shell:
        "python -m unlocked pilot {params.options} 2>&1 | tee {log:q}"
