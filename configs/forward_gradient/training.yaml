# Forward gradients: the settings of a run as in the paper (CIFAR-10). Scales and items change single values.
auxiliary: cnn
target: global
guess: local
space: activity
mode: projection
data: { name: cifar10, augmentation: crop_flip }
model: { name: resnet18_8, width: 1.0, init: as_released, auxiliaries: as_released }
optim:
  lr: 0.05
  momentum: 0.9
  weight_decay: 5.0e-4
  batch_size: 128
  epochs: 100
  schedule: step
  step_every: 30
  step_gamma: 0.2
evaluation: { points: 100 } # after every epoch
measure: { batches: 2, batch_size: 128, tensors: true }
