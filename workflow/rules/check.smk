"""The check against the published curves of forward gradients (docs/check.md)."""

# A workflow that imports this one chooses the settings itself, and may have a rule of this name.
if Path(workflow.main_snakefile).resolve() == paths.ROOT / "Snakefile":

    rule compare_curves:
        """Measure how far the start of a run at the paper's setting is from the published curves, and draw both."""
        input:
            lambda w: list_run_targets(name for cell in get_choice().cells for name in cell.runs),
        output:
            picture=f"{RESULTS}/paper/check.png",
            distances=f"{RESULTS}/paper/check.txt",
            verdict=f"{CALL_FOLDER}/check.verdict",
        log:
            f"{RESULTS}/paper/logs/compare_curves.log",
        localrule: True
        conda:
            "../../environment.yml"
        params:
            cells=lambda w: read_check_setup().settings.cells,
            options=lambda w: read_check_setup().format_options(without=["until"]),
        script:
            "../scripts/compare_curves.py"

    rule check:
        """Show the distances, and fail if the run differs. The picture is another rule's, so that it stays then."""
        input:
            distances=rules.compare_curves.output.distances,
            verdict=rules.compare_curves.output.verdict,
        output:
            touch(f"{CALL_FOLDER}/check.passed"),
        log:
            f"{RESULTS}/paper/logs/check.log",
        localrule: True
        conda:
            "../../environment.yml"
        shell:
            "cat {input.distances:q}\n"
            "grep -qx agrees {input.verdict:q} || (echo 'unlocked: the run differs from the paper' > {log:q}; false)"
