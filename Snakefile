"""Builds all tables and figures from the data sets: `snakemake --cores N`.

Targets: `all` (default), `papers` (only their numbered tables and figures), a paper (`acid`), `claims`, a single table
or figure (`acid_figure_5`), `report`, `wandb_report` and `snakemake_report`.
`check` trains half an epoch at the paper's setting and compares it with the published curves (docs/check.md).
Your own comparison of methods: `--config study=ours.yaml` (docs/studies.md).
Only some runs: `--config cells="acid_table_4 workers=64"` (docs/cells.md); pausing: `hours=8` or `until=0.5` (epochs).
Settings: `--config scale=photographs device=cuda wandb=online set="seeds=[0]"`, see docs/settings.md.
Another workflow can import this one as a `module`, with these settings as its `config`. Its folders are then set by
`results` and `figures`, not by `prefix`.
"""

from snakemake.utils import min_version

min_version("9.27")


include: "workflow/rules/internals.smk"


configfile: f"{WORKFLOW_FOLDER}/configs/config.yaml"


report: "workflow/report/workflow.rst"


include: "workflow/rules/common.smk"


wildcard_constraints:
    paper="|".join(PAPERS),
    run="[^/]+-[0-9a-f]{8}",


rule all:
    input:
        lambda w: list_outputs("all"),
        lambda w: STUDY.output if PLAN.study else list_table_of_runs(),


for group in GROUPS:

    rule:
        name:
            group
        input:
            partial(list_outputs, group),


include: "workflow/rules/data.smk"
include: "workflow/rules/train.smk"
include: "workflow/rules/items.smk"
include: "workflow/rules/report.smk"
include: "workflow/rules/check.smk"
include: "workflow/rules/study.smk"
include: "workflow/rules/hooks.smk"


onstart:
    start_call()


onsuccess:
    end_call(has_failed=False)


onerror:
    end_call(has_failed=True)
