"""A user's comparison of methods, which the setting `study` names (docs/studies.md)."""

if PLAN.study:

    checkpoint tune:
        """Wait for the runs on the validation set. Their records say which runs count."""
        input:
            lambda w: list_run_targets(PLAN.study.trials),
        output:
            touch(f"{FLAGS}/tuned"),
        localrule: True
        params:
            call=STARTED,

    rule study:
        """Write the table, the figures and the W&B report from the runs that are finished."""
        input:
            chosen_earlier=lambda w: list_run_targets(list_chosen_runs(SETUP)),
            chosen_now=list_tuned_runs,
        output:
            # If the job fails, those of an earlier call stay.
            *(update(f"{SETUP.figures}/table.{suffix}") for suffix in ("tex", "md", "csv")),
            curves=report(update(f"{SETUP.figures}/curves.png")),
            page=update(f"{SETUP.figures}/page.tex"),
            drawn=touch(f"{FLAGS}/drawn"),
        log:
            f"{RESULTS}/{SCALE}/logs/study-{revision.digest(str(SETUP.figures))}.log",
        localrule: True
        conda:
            "../../environment.yml"
        params:
            step="draw",
            call=STARTED,
        script:
            "../scripts/draw_study.py"

    use rule study as upload_study with:
        # A job of its own, so that a failure in W&B costs no table.
        input:
            rules.study.output,
        output:
            touch(f"{FLAGS}/uploaded"),
        log:
            f"{RESULTS}/{SCALE}/logs/upload-{revision.digest(str(SETUP.figures))}.log",
        params:
            step="upload",

    STUDY = rules.upload_study if SETUP.settings.wandb_upload else rules.study
