# Settings of the workflow. Change them here, by `--config key=value` or by `--configfile`; docs/settings.md lists all.
# scale: quick # quick, photographs, paper, or your own sample sheet
results: results # folder for the run records
# figures: paper_figures
# data_root: data
# device: cuda
# threads: 8
# wandb: online # offline by default; disabled logs nothing
# wandb_project: unlocked
# wandb_entity: my_team
