"""A user's comparison of methods, which the setting `study` names (docs/studies.md)."""

if PLAN.study:

    checkpoint tune:
        """Wait for the runs on the validation set. Their records say which runs count."""
        input:
            lambda w: list_goals(PLAN.study.trials),
        output:
            touch(f"{CALL_FOLDER}/tuned"),
        localrule: True

    rule study:
        """Write the table, the figures and the W&B report from the runs that are finished."""
        input:
            chosen_earlier=lambda w: list_goals(list_chosen_runs(SETUP)),
            chosen_now=list_tuned_runs,
        output:
            multiext(f"{SETUP.figures}/table", ".tex", ".md", ".csv"),
            curves=report(f"{SETUP.figures}/curves.png"),
            page=f"{SETUP.figures}/page.tex",
            due=touch(f"{CALL_FOLDER}/drawn"),  # of this call, because missing inputs alone start no job
        log:
            f"{RESULTS}/{SCALE}/logs/study-{revision.digest(str(SETUP.figures))}.log",
        localrule: True
        conda:
            "../../environment.yml"
        script:
            "../scripts/draw_study.py"
