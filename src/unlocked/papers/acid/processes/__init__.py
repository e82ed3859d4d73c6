"""The process engine: one process per worker, with gradients and averagings that really run in parallel.

The process that runs the training loop is the coordinator (`training`, `coordinator`). It assigns gradients to the
workers, samples their states, and notices lost workers. The workers (`worker`; `synchronous` for all-reduce)
hold the parameters and average them with each other (`gossip.distributed`). `launch` starts the workers on this
machine, or connects those that torchrun or Slurm started. `state` defines the state of a worker and the checkpoint of a
run.
"""
