paper: acid
method: acid
engine: processes
workers: 3
data: {name: digits, train_limit: 64, test_limit: 32}
model: {name: mlp, width: 0.03}
optim: {batch_size: 16, epochs: 60, schedule: constant, lr: 0.05}
evaluation: {points: 3, recalibration_batches: 2}
runtime: {wandb: disabled}
clock: {slow_workers: 3, slow_factor: 30}
