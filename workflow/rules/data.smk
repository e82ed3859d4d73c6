"""Data sets, which are found and checked once before any training."""


rule data:
    """Find or download a data set, check its files, and record where they came from."""
    output:
        f"{CHECKED}/{{name}}.json",
    log:
        f"{RESULTS}/logs/data/{{name}}.log",
    priority: 10**9  # before the trainings on other data, which would else overtake those that wait for it
    conda:
        "../../environment.yml"
    resources:
        mem_mb=8000,
        runtime=60,
    params:
        root=verbatim(DATA_ROOT),
    shell:
        # A download shows its progress on the terminal.
        "python -m unlocked data {wildcards.name:q} --root {params.root:q} --out {output:q} 2>&1 > /dev/null "
        "| tee {log:q} >&2"
