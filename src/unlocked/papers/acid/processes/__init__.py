"""The process engine: one process per worker, with gradients and averagings that really run in parallel.

The process that runs the training loop (`training`) hands out gradients to the workers and notices lost ones
(`coordinator`). The workers (`worker`) average with each other as those of `AsyncGossip` do, or use torch's all-reduce.
`launch` starts them on this machine, or connects those that torchrun or Slurm started.
"""
