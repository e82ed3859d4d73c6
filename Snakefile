"""Builds all tables and figures from the data sets: `snakemake --cores N`.

Targets: `all` (default), `papers` (only their numbered tables and figures), a paper (`acid`), `claims`, a single table
or figure (`acid_figure_5`), `report`, `wandb_report`, `snakemake_report`, and `pilot`, which chooses learning rates.
`check` trains half an epoch at the paper's setting and compares it with the published curves (docs/check.md).
Only some runs: `--config cells="acid_table_4 workers=64"` (docs/cells.md); pausing: `hours=8` or `until=0.5` (epochs).
Settings: `--config scale=reduced device=cuda wandb=online set="seeds=[0] acid.workers=[4,16]"`, see docs/settings.md.
Another workflow can import this one as a `module`, with these settings as its `config`. Its folders are then set by
`results` and `figures`, not by `prefix`.
"""

import sys

from snakemake.utils import min_version

sys.path.insert(0, f"{workflow.current_basedir}/src")
from unlocked._utils import paths
from unlocked.training import allocator

allocator.collect_seldom()
try:
    from unlocked.workflow import rules as flow
except ModuleNotFoundError as error:
    sys.exit(f"unlocked: {paths.install_hint(error) or error}")

min_version("9.17")  # the first version in which a priority can be a function


report: "workflow/report/workflow.rst"


flow.enter_environment(sys.executable)
flow.refuse_unknown_targets(sys.argv, workflow.main_snakefile)
setup = flow.Setup.read_or_exit(config, workflow)
plan, call = setup.plan, setup.call(workflow)
display = flow.Display(setup, call)
table_of_runs = str(setup.figures / plan.scale.name / "runs.csv")


wildcard_constraints:
    paper="|".join(flow.PAPERS),
    run="[^/]+-[0-9a-f]{8}",


rule all:
    input:
        flow.files_of_items(setup),
        table_of_runs if setup.packs_runs and not call.choice.pauses else [],
        lambda w: call.list_chosen(),


rule papers:
    input:
        flow.files_of_items(setup, "papers"),


# A workflow that imports this one chooses the settings itself, and may have a rule of this name.
if flow.is_main(workflow):

    rule check:
        """Train the start of a published run. The call ends by comparing it with the paper's curves."""
        input:
            lambda w: call.list_chosen(),
        log:
            str(setup.results / plan.scale.name / "logs" / "check.log"),
        localrule: True
        conda:
            "environment.yml"
        shell:
            "true"  # so that the call also comes to its end if nothing is left to train


for group in (*flow.PAPERS, flow.CLAIMS):

    rule:
        name:
            group
        input:
            flow.files_of_items(setup, group),
            lambda w: call.list_chosen(),


include: "workflow/rules/data.smk"
include: "workflow/rules/train.smk"
include: "workflow/rules/pilot.smk"
include: "workflow/rules/items.smk"
include: "workflow/rules/report.smk"


onstart:
    flow.check_folders(setup)
    flow.calm_scheduler(workflow)
    display.start()


onsuccess:
    display.report_success()


onerror:
    display.report_failure()
