# Snakemake finds this profile beside the Snakefile and uses it by default.

# An interrupted job is run again, and its training continues from the last checkpoint.
rerun-incomplete: true
keep-going: true
show-failed-logs: true
# `code`, the text of a rule, is left out: parameters, inputs and records already track the code that it runs.
rerun-triggers: [mtime, params, input]
# Without Snakemake's lock, the next call works after a kill -9 or a power cut. Two calls at once are safe, because
# every run has its own lock.
nolock: true
# Start jobs in the order of their priority. The default scheduler would solve an integer program for every job.
scheduler: greedy
scheduler-subsample: 100
# With `--sdm conda`, rules run in the environment of environment.yml, and find this package by PYTHONPATH.
conda-not-block-search-path-envvars: true
