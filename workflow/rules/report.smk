"""The table of all runs, and reports on what `all` builds: an HTML page, a gallery, W&B's and Snakemake's."""

import json

PAGE = paths.ROOT / "workflow" / "report"
REPORT_FILES = [
    *sorted(path for package in ("analysis", "report", "tracking") for path in (paths.PACKAGE / package).glob("*.py")),
    *sorted(PAGE.iterdir()),
]
IS_MANUAL = SCALE == "photographs" and not PLAN.overrides and SETUP.figures.resolve() == paths.FIGURES
GALLERY = SETUP.figures.parent / "docs" if IS_MANUAL else SETUP.figures / SCALE


rule runs:
    """Write the table of all runs: main results, cost, code and data versions, and a digest of each history."""
    input:
        lambda w: list_outputs("all"),
        code=paths.PACKAGE / "report" / "runs_table.py",
    output:
        update(f"{SETUP.figures}/{SCALE}/runs.csv"),  # it keeps the shipped runs, so Snakemake must not delete it first
    log:
        f"{RESULTS}/{SCALE}/logs/runs.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        options=verbatim(OPTIONS),
    shell:
        "python -m unlocked runs {params.options} --out {output:q} > {log:q} 2>&1"


rule report:
    """Write the HTML report: one file with the verdicts, all tables and figures, and the origin of their data."""
    input:
        rules.all.input,
        code=REPORT_FILES,
    output:
        f"{RESULTS}/{SCALE}/report.html",
    log:
        f"{RESULTS}/{SCALE}/logs/report.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        options=verbatim(OPTIONS),
    shell:
        "python -m unlocked report {params.options} --out {output:q} > {log:q} 2>&1"


rule gallery:
    """Write all tables and figures on one Markdown page. That of the scale `photographs` is part of the manual."""
    input:
        rules.all.input,
        code=REPORT_FILES,
    output:
        str(GALLERY / "gallery.md"),
    log:
        f"{RESULTS}/{SCALE}/logs/gallery.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        options=verbatim(OPTIONS),
    shell:
        "python -m unlocked report --gallery {params.options} --out {output:q} > {log:q} 2>&1"


rule wandb_report:
    """Write the W&B reports' definitions; with `--config wandb_upload=true` and a key, upload them and the runs."""
    input:
        rules.all.input,
        code=REPORT_FILES,
    output:
        expand(f"{RESULTS}/{SCALE}/wandb_report_{{paper}}.json", paper=PAPERS),
    log:
        f"{RESULTS}/{SCALE}/logs/wandb_report.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        options=verbatim(OPTIONS),
        upload="--upload" if SETUP.settings.wandb_upload else "",
        asked_at=STARTED if SETUP.settings.wandb_upload else 0,  # only the server knows whether an upload is still to do
    shell:
        "python -m unlocked report --wandb {params.upload} {params.options} 2>&1 | tee {log:q}"


rule snakemake_report:
    """Write Snakemake's report: tables and figures with their captions, rules, and the run time of each job."""
    input:
        rules.all.input,
    output:
        f"{RESULTS}/{SCALE}/snakemake_report.html",
    log:
        f"{RESULTS}/{SCALE}/logs/snakemake_report.log",
    localrule: True
    conda:
        "../../environment.yml"
    params:
        snakefile=MAIN_SNAKEFILE,
        style=str(PAGE / "style.css"),
        settings=verbatim([f"{key}={json.dumps(value)}" for key, value in config.items()]),
    shell:
        "python -m snakemake all --snakefile {params.snakefile:q} --report {output:q} --nolock "
        "--report-stylesheet {params.style:q} --config {params.settings:q} > {log:q} 2>&1"
