# Snakemake finds this profile beside the Snakefile and uses it by default.

# An interrupted job is run again, and its training continues from the last checkpoint.
rerun-incomplete: true
keep-going: true
quiet: [host]
show-failed-logs: true
# Parameters cover the code that a rule runs, and the set of its inputs.
rerun-triggers: [mtime, params]
# Without Snakemake's lock, the next call works after a kill -9 or a power cut. Two calls at once are safe, because
# every run has its own lock.
nolock: true
# Start jobs in the order of their priority. The default scheduler would solve an integer program for every job.
scheduler: greedy
# With `--sdm conda`, rules run in the environment of environment.yml, and find this package by PYTHONPATH.
conda-not-block-search-path-envvars: true
