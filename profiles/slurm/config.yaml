# Trains runs as Slurm jobs, and draws tables and figures on the machine that runs Snakemake (docs/cluster.md):
#   python3 reproduce.py --profile profiles/slurm --config scale=paper device=cuda threads=8
# The settings of profiles/default apply as well. Each job requests the memory, time, cores and GPUs that the plan
# estimates for it. Runs with one process per worker (engine: processes) are started by srun, one task per worker; on
# several nodes they also need --config interface=<the nodes' common network interface>.
executor: slurm
jobs: 100 # number of jobs submitted at the same time
retries: 1 # with twice the memory and time
latency-wait: 60 # seconds for a file to appear on a network file system
local-cores: 2 # cores for jobs on this machine

# up to 20 runs that take less than a tenth of `job_minutes` share a Slurm job, in which they run one after the other
group-components:
  - short_runs=20

default-resources:
  # slurm_partition: gpu
  # slurm_account: my_account
  # constraint: a100
  # qos: normal
  # slurm_extra: --exclusive
  mem_mb: 4000
  runtime: 1h

# every cluster has squeue; sacct needs an accounting database and hangs without one
slurm-status-command: squeue
slurm-init-seconds-before-status-checks: 10
