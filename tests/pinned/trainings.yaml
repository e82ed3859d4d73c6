# One tiny training of each kind: the settings of a paper, and each training's changes to them.
acid:
  shared:
    data: {name: digits, train_limit: 192, test_limit: 64, augmentation: crop_flip}
    model: {name: conv, width: 0.125}
    optim: {batch_size: 16, epochs: 2, lr: 1, warmup_epochs: 1, clip: 1}
    evaluation: {points: 2, train_limit: 64, recalibration_batches: 2}
    workers: 4
  trainings:
    allreduce: {method: allreduce}
    baseline: {method: baseline, graph: exponential, rate: 2}
    acid: {method: acid, clock.law: gamma}
    acid_mlp: {method: acid, model.name: mlp, data.partition: dirichlet, pairing: availability, gradient_read: start}
    acid_resnet: {method: acid, model.name: resnet18, model.width: 0.0625, optim.lr: 0.05, optim.epochs: 1}
    acid_as_released:
      method: acid
      gradient_read: stored
      fixed_count: true
      in_turn: true
      pairing: availability
      dynamics: released
      init: mean_of_independent
      batch_norm: average
forward_gradient:
  shared:
    data: {name: digits, train_limit: 96, test_limit: 64, augmentation: crop_flip}
    model: {name: resnet18_8, width: 0.0625, init: as_released, auxiliaries: as_released}
    optim: {batch_size: 48, epochs: 1, lr: 0.0005}
    evaluation: {points: 1}
    measure: {batches: 1, batch_size: 32}
  trainings:
    backpropagation: {target: global, guess: global}
    frozen_blocks: {target: global, guess: frozen}
    local_learning: {target: local, guess: local, auxiliary: mlp}
    random_weights: {target: global, guess: random, space: weight}
    random_local_target: {target: local, guess: random, space: activity, distribution: rademacher, auxiliary: linear}
    local_activities: {target: global, guess: local, space: activity, auxiliary: cnn}
    local_weights: {target: global, guess: local, space: weight, auxiliary: linear, model.name: resnet18_16}
    ntk_forward_mode: {target: global, guess: ntk, space: weight, auxiliary: linear, mode: forward_mode}
    intermediate_span: {target: intermediate, guess: fixed_ntk, space: activity, auxiliary: linear, span: true}
    predsim: {target: global, guess: local, space: activity, auxiliary: predsim}
