# The published experiments, against which every run is held. The keys are explained in ../acid/recipe.yaml.
defining: [target, guess, space, distribution, auxiliary, span, probes, model.name] # of the net: its number of blocks
rules:
  - use:
      data.augmentation: crop_flip
      model.init: as_released
      model.auxiliaries: as_released
      span: false
      optim.lr: 0.05
      optim.momentum: 0.9
      optim.weight_decay: 5.0e-4
      optim.batch_size: 128
      optim.epochs: 100
      optim.schedule: step
      optim.step_every: 30
      optim.step_gamma: 0.2
  - { when: { space: weight }, use: { averaged: true } }
  - { when: { space: activity }, use: { averaged: false } }
  - { when: { span: true }, use: { span_cutoff: released } }
  - { when: { data.name: fashion_mnist }, use: { data.augmentation: none } }
  - { when: { data.name: imagenette }, use: { data.augmentation: null, model.stem: original } }
  # An mlp has 1024 units also in 16 blocks, where the released code halves it.
  - { when: { <<: &mlp { auxiliary: mlp, model.name: resnet18_16 }, model.width: 0.5 }, use: { model.auxiliary_width: 1 } }
  - { when: { <<: *mlp, model.width: 1 }, use: { model.auxiliary_width: 2 } }
  - { when: { <<: *mlp, model.width: 2 }, use: { model.auxiliary_width: 4 } }
  - { when: { <<: *mlp, model.width: 4 }, use: { model.auxiliary_width: 8 } }
  # Learning rates
  - { when: { guess: random }, use: { optim.lr: 0.005 } }
  - { when: { guess: random, target: global, space: activity, data.name: cifar10 }, use: { optim.lr: 0.01 } }
  - when: { guess: [ntk, fixed_ntk], model.name: resnet18_16, data.name: [cifar10, cifar100] }
    use: { optim.lr: 0.01 }
  - { when: { guess: ntk, data.name: fashion_mnist, space: activity }, use: { optim.lr: 0.01 } }
  - when: { guess: local, target: global, auxiliary: linear, space: activity, span: null, model.name: resnet18_16, data.name: cifar10 }
    use: { optim.lr: 0.005 }
  # ImageNet32
  - { when: &small { data.name: imagenet32 }, use: { optim.epochs: 70, optim.step_gamma: 0.1 } }
  - { when: { <<: *small, guess: global }, use: { optim.step_every: 20 } }
  - { when: { <<: *small, guess: random, space: activity }, use: { optim.lr: 0.001 } }
  - { when: &ntk { <<: *small, guess: ntk }, use: { optim.lr: 0.005 } }
  - { when: { <<: *ntk, model.name: resnet18_16, auxiliary: cnn }, use: { optim.lr: 0.01 } }
  - { when: { <<: *ntk, model.name: resnet18_8, auxiliary: cnn }, use: { optim.lr: 0.001 } }
  - { when: { <<: *ntk, model.name: resnet18_8, space: activity }, use: { optim.lr: 0.001 } }
  - { when: &local { <<: *small, guess: local }, use: { optim.lr: 0.01 } }
  - { when: { <<: *local, model.name: resnet18_16, space: weight }, use: { optim.lr: 0.1, optim.step_every: 20 } }
  - { when: { <<: *local, auxiliary: mlp, space: weight }, use: { optim.lr: 0.1, optim.step_every: 20 } }
  - { when: { <<: *local, model.name: resnet18_8, auxiliary: cnn }, use: { optim.lr: 0.05 } }
  - { when: { <<: *local, model.name: resnet18_8, auxiliary: [cnn, linear], space: activity }, use: { optim.step_every: 20 } }
words:
  model.auxiliary_width: auxiliary nets at width {}
  model.init: { default: torch's default initialisation }
  model.auxiliaries: { default: auxiliary nets in our variant and not the released one }
  model.stem: "{} stem"
  optim.step_every: learning rate reduced every {} epochs
  optim.step_gamma: learning rate reduced by a factor {}
  test_statistics: { recalibrate: BatchNorm's statistics computed again for tests }
  span: { true: projection on the span of the guesses }
  span_cutoff: { rounding: a span that keeps its weak directions }
  averaged: { true: one coefficient for the batch, false: one coefficient per sample }
  per_block: { true: one coefficient per block }
  tangents: "{} tangents"
