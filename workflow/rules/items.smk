"""Tables and figures, which depend only on run records. Each has its own rule, so that it can be built by its name."""

PENDING = ["--pending"] if call.choice.pauses else []

for item in plan.items.values():

    rule:
        name:
            item.name
        input:
            call.needs_of_item(item, flow.files_of(setup, item).values()),
        output:
            **flow.outputs(setup, item, report),
        log:
            str(setup.results / plan.scale.name / item.paper / "logs" / f"{item.id}.log"),
        benchmark:
            str(setup.results / plan.scale.name / item.paper / "benchmarks" / f"{item.id}.tsv")
        priority: call.prioritise(item.name)
        localrule: True
        conda:
            "../../environment.yml"
        params:
            title=flow.as_parameter(item.title),
            caption=flow.as_parameter(plan.caption(item)),
            item=item.name,
            options=flow.as_parameter(setup.options("--figures", setup.figures, *PENDING, runtime=False)),
            code=flow.code_parameter(item),
            settings=flow.settings_digest(setup, item),
        shell:
            "python -m unlocked item {params.item} {params.options} > {log:q} 2>&1"
