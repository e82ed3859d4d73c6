# For judging the claims on a workstation: Fashion-MNIST, up to 64 workers, ten seeds (five for tables and figures).
format: 3
shipped: reduced # of the papers' cells and curves, the shipped ones are trained unless others are asked for
about: Fashion-MNIST (14x14), small nets
seeds: [0, 1, 2, 3, 4]
claim_seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
# Twenty more seeds for claims that the first ten left undecided; `unlocked claims --power` gave their number. A7 costs
# as much as the other four together, and was added after these had been decided.
more_seeds: [10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29]
undecided: [A7, A9, B1, B5, B6]
pilot_seeds: [100, 101]
job_minutes: 6
acid:
  about: Fashion-MNIST (14x14), multilayer perceptron with two hidden layers of 128 units
  workers: [4, 16, 64]
  largest: 64
  plain_lr: null
  straggler_workers: 16
  slow_factors: [4.0]
  released_width: 0.125
  released_epochs: 2
  engine_stretch: 4
  disagreement: 500
  points: 8
  large: { workers: [16, 64] }
  claims:
    A11: &perceptron { note: The net is a perceptron instead of the paper's ResNet-18. }
    A12: { <<: *perceptron, seeds: [0, 1, 2] }
  items:
    table_4:
      note: The exponential graph of 4 workers has the same edges as the complete graph.
      needs:
        - grid: { method: allreduce, workers: "${acid.workers}" }
        - grid: { method: baseline, graph: [complete, ring], workers: "${acid.workers}" }
        - grid: { method: acid, graph: ring, workers: "${acid.workers}" }
        - grid: { method: [baseline, acid], graph: exponential, workers: [16, 64] }
    table_5:
      seeds: 3
      needs:
        - grid: &cluster
            method: allreduce
            workers: "${acid.large.workers}"
            clock.law: gamma
            clock.latency: 5.0e-5
            clock.bandwidth: 1.25e+9
          regimes: &conv_net [conv]
        - grid: &pairs { <<: *cluster, method: [baseline, acid], graph: ring, pairing: availability, rate: [1.0, 2.0] }
          regimes: *conv_net
    released_code: { seeds: 3, note: "Three seeds." }
    strength: { seeds: 3, note: "Three seeds." }
    figure_1:
      seeds: 3
      note: Unlike the paper's net, this one has no BatchNorm.
      regimes: *conv_net
      needs:
        - grid: &twice { <<: *pairs, method: baseline, workers: 64 }
        - grid: { <<: *twice, method: acid, rate: 1.0 }
    figure_3:
      needs:
        - grid: { method: baseline, graph: complete, workers: "${acid.workers}" }
        - grid: { method: allreduce, workers: "${acid.largest}" }
    figure_5:
      seeds: 3
      regimes: *conv_net
      needs: [{ grid: *twice }, { grid: { <<: *pairs, method: acid, rate: 1.0 } }]
    table_6:
      note: These are the runs of Table 4, whose gradient times vary far more than the paper's.
      needs:
        - grid: { method: allreduce, workers: 64 }
        - grid: { method: [baseline, acid], graph: exponential, workers: 64 }
  training:
    data: { name: fashion_mnist, size: 14, augmentation: none }
    model: { name: mlp, width: 2 }
    # 585 gradients per worker with 64 workers, 2.8 times the ring's chi1
    optim: { lr: 0.01, batch_size: 64, epochs: 40, warmup_epochs: 2, clip: null }
    evaluation: { points: 10, train_limit: 2000 }
  regimes:
    mlp: { model.name: mlp }
    mlp_dirichlet: { model.name: mlp, data.partition: dirichlet }
    mlp_label_sorted: { model.name: mlp, data.partition: label_sorted }
    mlp_plain: &plain { model.name: mlp, optim.momentum: 0.0 }
    mlp_plain_dirichlet: { <<: *plain, data.partition: dirichlet }
    mlp_plain_label_sorted: { <<: *plain, data.partition: label_sorted }
    # 15 000 gradients, 234 per worker with 64 workers
    conv: &conv { model.name: conv, model.width: 1, data.augmentation: crop_flip, optim.epochs: 16, optim.warmup_epochs: 0.5, evaluation.worker_images: 1000 }
    conv_clipped: { <<: *conv, optim.clip: 1.0 }
    batch_norm:
      model.name: resnet18
      model.width: 0.125
      data.augmentation: crop_flip
      optim.batch_size: 16
      optim.epochs: 4
      optim.warmup_epochs: 0.5
      evaluation.points: 5
      evaluation.worker_images: 1000 # testing 64 workers on all 10 000 images would take a third of the run's time
  pilot: # the rates in configs/pilot/reduced.yaml. A run gets that of the first setup that matches it
    by: [model.name, optim.clip, data.partition, optim.momentum]
    regimes:
      mlp_plain_dirichlet: &no_momentum { methods: &ring_only [ring_2, ring, weaker, weaker_16, weaker_64, acid], rates: [0.01, 0.03, 0.1, 0.3, 1.0] }
      mlp_plain_label_sorted: *no_momentum
      mlp_plain: *no_momentum
      mlp_dirichlet: { seeds: 2 }
      mlp_label_sorted: { seeds: 2, methods: *ring_only }
      mlp: { seeds: 2 }
      conv_clipped: { methods: &few [allreduce, ring_2, ring, acid] }
      conv: { methods: *few }
      batch_norm: { methods: *few }
    methods: # the sweep tests workers on all images (null); its rates also apply to runs that use 1000
      allreduce: &all { method: allreduce, evaluation.worker_images: [null, 1000] }
      complete: { <<: *all, method: baseline, graph: complete }
      ring_2: { <<: *all, method: baseline, rate: [2.0, 4.0] }
      ring: { <<: *all, method: baseline }
      weaker: &weaker { <<: *all, method: acid, strength: 0.25 }
      weaker_16: { <<: *weaker, strength: 0.0625 }
      weaker_64: { <<: *weaker, strength: 0.015625 }
      acid: { <<: *all, method: acid }
    rates: [0.001, 0.003, 0.01, 0.03, 0.1]
forward_gradient:
  about: Fashion-MNIST (14x14), ResNet-18 with an eighth of the width, 1508 steps
  auxiliary: cnn
  tangents: 8
  large: { data: fashion_mnist, width: 0.1875 }
  claims:
    B1: &unlike
      note: >
        Unlike in the paper, cnn auxiliary nets have 4 hidden channels instead of 32, which weakens local guesses, and
        learning rates are those of our sweep, also for random guesses.
    B3: *unlike
    B4: *unlike
    B5: *unlike
    B6: *unlike
    B7: *unlike
    B8: *unlike
    B9: &three_seeds { <<: *unlike, seeds: [0, 1, 2] }
    B10:
      <<: *unlike
      seeds: [0, 1, 2, 3, 4]
      needs:
        - grid: &noise { target: global, guess: random, space: [weight, activity] }
        - grid: { <<: *noise, target: local, auxiliary: cnn }
        - grid: { <<: *noise, probes: cnn, seed: [0, 1, 2] }
    B11: *three_seeds
    B12: *three_seeds
    B13: { <<: *unlike, seeds: [0, 1, 2, 3, 4] }
    B14:
      seeds: [0, 1, 2]
      note: >
        Unlike in the paper, the nets have 8 blocks and widths that differ by a factor of 3, cnn auxiliary nets have 2
        to 6 hidden channels, and learning rates are those of our sweep, also for random guesses.
      experiments: []
      needs:
        - grid: &widths { model.width: [0.0625, 0.1875], target: global, guess: random, space: [weight, activity] }
        - grid: { <<: *widths, guess: local, auxiliary: cnn }
  data_sets: { fashion_mnist: {} }
  training:
    data: { name: fashion_mnist, size: 14 }
    model: { width: 0.125, init: default, auxiliaries: default }
    # the run is too short for a decaying learning rate
    optim: { batch_size: 64, epochs: 1.61, schedule: constant }
    evaluation: { points: 6, recalibration_batches: 10 }
    # within so few steps, weights change too fast for BatchNorm's running averages to follow
    test_statistics: recalibrate
    measure: { batches: 2, batch_size: 64, tensors: false }
  regimes: { blocks: {} }
  pilot: # the rates in configs/pilot/reduced.yaml, chosen with 8 blocks, also stand for other numbers of blocks and other widths
    regimes: { blocks: {} }
    methods:
      backpropagation: { guess: global }
      frozen: { guess: frozen }
      local_learning: { target: local, guess: local }
      local_activity: { guess: local, space: [activity, null] }
      local_weight: { guess: local, space: weight }
      ntk_activity: { guess: [ntk, fixed_ntk], space: activity }
      ntk_weight: { guess: [ntk, fixed_ntk], space: weight }
      random_activity: { guess: random, space: activity }
      random_weight: { guess: random, space: weight }
    rates: [0.005, 0.015, 0.05, 0.15, 0.5]
  items:
    auxiliary_width: # the runs of figure 2, and those of the other tables
      seeds: 1
      needs:
        - grid: { target: global, guess: global }
        - grid: &sizes { model.auxiliary_width: [null, 1], auxiliary: cnn, target: local, guess: local }
        - grid: { <<: *sizes, target: global, space: [weight, activity] }
    learning_rate: { note: "Runs of the learning-rate sweep (seed 100), with the methods for which it chose a rate." }
