"""Data sets, which are found and checked once before any training."""


rule data:
    """Find a data set, check its files, and record where they came from."""
    output:
        str(setup.results / "data" / "{name}.json"),
    log:
        str(setup.results / "logs" / "data" / "{name}.log"),
    priority: 10**9  # before the trainings on other data, which would else overtake those that wait for it
    conda:
        "../../environment.yml"
    resources:
        mem_mb=8000,
        runtime=60,
        gpu=0,
    params:
        root=flow.as_parameter(plan.runtime.get("data_root", "data")),
    shell:
        "python -m unlocked data {wildcards.name:q} --root {params.root:q} --out {output:q} > {log:q} 2>&1"
