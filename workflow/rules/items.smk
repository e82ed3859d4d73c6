"""Tables and figures. Each has its own rule, so that it can be built by its name."""

for item in PLAN.items.values():

    rule:
        name:
            item.name
        input:
            records=partial(list_records, item),
            packs=partial(list_item_packs, item),
            code=get_drawing_module(item),
        output:
            **declare_files(item),
        log:
            f"{RESULTS}/{SCALE}/{item.paper}/logs/{item.id}.log",
        benchmark:
            f"{RESULTS}/{SCALE}/{item.paper}/benchmarks/{item.id}.tsv"
        priority: 10**6  # each is drawn as soon as its runs are there
        localrule: True
        conda:
            "../../environment.yml"
        params:
            item=item.name,
            scale=SCALE,
            title=verbatim(item.title),
            caption=verbatim(PLAN.caption(item)),
            sources=lambda w, item=item: SETUP.digest_item(item, WAITING),
            call=STARTED if SETUP.is_limited else 0,
            options=lambda w, output: f"{OPTIONS} --pending" if SETUP.pauses else OPTIONS,
            list_cells=partial(format_cells, item),
        shell:
            "python -m unlocked item {params.item} {params.options} > {log:q} 2>&1\n" "{params.list_cells} 2>> {log:q}"
