# For a first look: all tables and figures from real trainings, in minutes on a laptop, without account or download.
format: 3
about: scikit-learn digits (8x8), small multilayer perceptron, single workers tested on 60 images each
seeds: [0, 1]
job_minutes: 1
acid:
  workers: [4, 16, 64]
  largest: 64
  plain_lr: 0.2
  partitions: [iid, dirichlet]
  straggler_workers: 16
  variations: [0.1, 1.0]
  slow_factors: [4.0]
  horizon: 400
  engine_epochs: 5
  released_width: 0.0625
  released_epochs: 2
  engine_stretch: 12
  learning_rates: [0.005, 0.02, 0.08]
  strengths: [1.0, 0.25]
  weaker: 0.25
  strength_workers: [64]
  disagreement: 100
  points: 4
  # both milestones come after the warm-up
  large: { data: digits, model: conv, workers: [16, 64], epochs: 8, milestones: [0.7, 0.85] }
  items:
    conditions: { note: "Thinned: label-sorted data are left out." }
    length: { seeds: 1, note: "Thinned: one seed." }
    stragglers: { note: "Thinned: two coefficients of variation and one slowdown." }
    learning_rate:
      seeds: 1
      note: >
        Thinned: one seed; the net with BatchNorm and the baseline at two communications per gradient are left out.
      needs:
        - grid: &acid_rates { method: allreduce, workers: "${acid.largest}", optim.lr: "${acid.learning_rates}" }
        - grid: { <<: *acid_rates, method: baseline, graph: [complete, ring], rate: 1.0 }
        - grid: { <<: *acid_rates, method: acid, graph: ring, rate: 1.0, strength: [1.0, "${acid.weaker}"] }
    learning_rate_conditions:
      seeds: 1
      note: "Thinned: one seed, one communication per gradient; label-sorted data are left out."
      needs:
        - grid: &condition_rates
            method: baseline
            graph: ring
            rate: 1.0
            workers: "${acid.largest}"
            data.partition: [iid, dirichlet]
            optim.lr: "${acid.learning_rates}"
        - grid: { <<: *condition_rates, method: acid, strength: 1.0 }
        - grid: { <<: *condition_rates, optim.momentum: 0.0, optim.lr: [0.05, 0.2, 0.8] }
        - grid: { <<: *condition_rates, method: acid, strength: 1.0, optim.momentum: 0.0, optim.lr: [0.05, 0.2, 0.8] }
    strength:
      seeds: 1
      note: >
        Thinned: one seed, 64 workers, two strengths; label-sorted data and runs without SGD momentum are left out.
      needs:
        - grid: &weaker
            method: acid
            graph: ring
            rate: 1.0
            workers: "${acid.largest}"
            strength: "${acid.strengths}"
            data.partition: [iid, dirichlet]
            evaluation.disagreement: "${acid.disagreement}"
            evaluation.points: "${acid.points}"
        - grid: &doubled
            method: baseline
            graph: ring
            rate: [1.0, 2.0]
            workers: "${acid.largest}"
            data.partition: [iid, dirichlet]
            evaluation.disagreement: "${acid.disagreement}"
            evaluation.points: "${acid.points}"
        - grid: { <<: *weaker, data.partition: iid, pairing: availability }
        - grid: { <<: *doubled, data.partition: iid, pairing: availability }
    strength_theory:
      seeds: 1
      note: "Thinned: one seed, and only SGD without momentum is simulated."
      needs:
        - grid:
            study: quadratic
            method: acid
            rate: 1.0
            strength: [1.0, 0.0625]
            graph: ring
            workers: "${acid.largest}"
            quadratic.heterogeneous: [false, true]
            quadratic.horizon: "${acid.horizon}"
            evaluation.disagreement: true
            evaluation.points: 40
            optim.lr: 0.05
            optim.momentum: 0.0
        - grid:
            study: quadratic
            method: baseline
            rate: 1.0
            graph: ring
            workers: "${acid.largest}"
            quadratic.heterogeneous: [false, true]
            quadratic.horizon: "${acid.horizon}"
            evaluation.disagreement: true
            evaluation.points: 40
            optim.lr: 0.05
            optim.momentum: 0.0
    disagreement:
      seeds: 1
      note: "Thinned: one seed; the net with BatchNorm is left out."
      needs:
        - grid: &costs
            method: baseline
            graph: complete
            rate: 1.0
            workers: "${acid.largest}"
            evaluation.disagreement: "${acid.disagreement}"
            evaluation.points: "${acid.points}"
        - grid: { <<: *costs, graph: ring, rate: [1.0, 2.0] }
        - grid: { <<: *costs, method: acid, graph: ring, strength: [1.0, "${acid.weaker}"] }
    batch_norm:
      note: "Thinned: 64 workers; the complete graph is left out."
      needs:
        - grid: { method: allreduce, workers: "${acid.largest}" }
          regimes: [batch_norm]
        - grid: { method: baseline, graph: ring, rate: [1.0, 2.0], workers: "${acid.largest}" }
          regimes: [batch_norm]
        - grid: { method: acid, graph: ring, rate: 1.0, workers: "${acid.largest}", strength: [1.0, "${acid.weaker}"] }
          regimes: [batch_norm]
    stability: { seeds: 1, note: "Thinned: one seed." }
    released_code: { seeds: 1, note: "Thinned: one seed." }
    engines: { seeds: 1, note: "Thinned: one seed." }
    figure_1:
      note: >
        This scale has no second data set; so that the figure takes seconds, it shows the net of Table 4, not that of
        Table 5.
      needs:
        - grid: { method: baseline, graph: ring, workers: "${acid.largest}", rate: [1.0, 2.0] }
        - grid: { method: acid, graph: ring, workers: "${acid.largest}", rate: 1.0 }
    figure_3: &three_sizes { note: "Thinned: n = 8 and 32 are left out." }
    figure_4: *three_sizes
    figure_5: &two_sizes { note: "Thinned: n = 32 is left out." }
    table_4: *three_sizes
    table_5: *two_sizes
    table_6: { seeds: 1, note: "Thinned: one seed." }
    complete_graph: *three_sizes
    ring_curves: *three_sizes
    larger_setting:
      note: >
        This scale has no second data set: it uses the same data with a small convolutional net, for n = 16 and 64.
    larger_setting_statistics:
      note: "This scale has no second data set: it uses the same data with a small convolutional net."
  training:
    data: { name: digits }
    model: { name: mlp }
    # 166 gradients per worker with 64 workers; without momentum, a ring of 64 needs about chi1 = 208 time units to mix
    optim: { lr: 0.02, batch_size: 8, epochs: 60, clip: null }
    # evaluations take a tenth of a run's time
    evaluation: { points: 10, train_limit: 360, worker_images: 60, recalibration_batches: 10 }
  regimes:
    mlp: {}
    conv: &conv { model.name: conv, optim.epochs: 8, optim.warmup_epochs: 0.4 }
    conv_clipped: { <<: *conv, optim.clip: 1.0 }
    batch_norm:
      { model.name: resnet18, model.width: 0.0625, optim.epochs: 2, optim.warmup_epochs: 0.1, evaluation.points: 2 }
forward_gradient:
  about: scikit-learn digits (8x8), ResNet-18 with an eighth of the width, 88 steps
  auxiliary: linear
  auxiliaries: [linear]
  learning_rates: [0.01, 0.05, 0.2]
  widths: [0.0625, 0.125, 0.1875]
  cost_width: 0.5
  tangents: 8
  large: { data: digits, width: 0.1875, auxiliaries: [linear], guesses: [local] }
  claims: # they share the runs of tables and figures that have one seed
    B9: &one_seed { seeds: ['\${scale.seeds[0]}'] } # escaped, so that it is resolved after the seeds are checked
    B10: *one_seed
    B11: *one_seed
    B12: *one_seed
    B14:
      <<: *one_seed
      note: Unlike in the paper, the nets have 8 blocks and widths that differ by a factor of 3.
      experiments: []
      needs:
        - grid: &widths { model.width: "${forward_gradient.widths}", target: global, guess: random, space: [weight, activity] }
        - grid: { <<: *widths, guess: local, auxiliary: "${forward_gradient.auxiliary}" }
  data_sets: { fashion_mnist: {} } # the digits stand for it, too
  thinning: # mostly linear auxiliary nets, which the paper finds nearly as good; cnn and mlp where a figure needs them
    - { when: { model.name: resnet18_16 }, seeds: 1 }
    - { when: { item: [table_5, table_6, table_8, table_10, table_12, figure_2, figure_3, figure_5] }, seeds: 1 }
    - { when: { auxiliary: mlp }, seeds: 1 }
    - { when: { auxiliary: cnn, guess: [ntk, random] }, seeds: 1 }
    - { when: { distribution: rademacher }, seeds: 1 }
    - { when: { data.name: imagenet32 }, seeds: 1 }
    - when: { auxiliary: mlp, model.name: resnet18_16 }
    - when: { auxiliary: mlp, item: [table_4, table_5, table_6, table_9, table_11] }
    - when: { auxiliary: mlp, guess: ntk }
    - when: { auxiliary: mlp, space: weight, measure.tensors: null }
    - when: { auxiliary: cnn, item: [table_5, table_8, table_10, table_11] }
    - when: { auxiliary: cnn, model.name: resnet18_16, guess: ntk, space: activity }
    - when: { auxiliary: cnn, guess: random, item: [table_4, table_9] }
    - when: { auxiliary: cnn, model.name: resnet18_16, item: [table_4, table_9] }
    - when: { distribution: rademacher, model.name: resnet18_16 }
    - when: { distribution: rademacher, auxiliary: [cnn, predsim] }
    - when: { distribution: rademacher, target: intermediate }
    - when: { model.name: resnet18_16, item: [table_5, table_6, table_11, table_12] }
    - when: { item: figure_7, space: activity }
    - when: { data.name: imagenet32, model.name: resnet18_16 }
    - when: { data.name: imagenet32, auxiliary: [cnn, mlp] }
    - when: { data.name: imagenet32, guess: ntk }
    - when: { item: [table_8, table_10], space: activity }
    - when: { item: [table_8, table_12], guess: ntk }
    - when: { model.width: 4 }
  training:
    data: { name: digits, augmentation: none }
    model: { width: 0.125, init: default, auxiliaries: default }
    # the run is too short for a decaying learning rate
    optim: { batch_size: 64, epochs: 4, schedule: constant }
    evaluation: { points: 4, recalibration_batches: 5 }
    # within 88 steps, weights change too fast for BatchNorm's running averages to follow
    test_statistics: recalibrate
    measure: { batches: 1, batch_size: 64, tensors: false }
  items:
    auxiliary_width: # the runs of figure 2, and those of the other tables
      seeds: 1
      needs:
        - grid: { target: global, guess: global }
        - grid: &sizes { model.auxiliary_width: [null, 1], auxiliary: cnn, target: local, guess: local }
        - grid: { <<: *sizes, target: global, space: [weight, activity] }
    accuracy_8_blocks:
      note: >
        Thinned: no mlp auxiliary nets, and cnn ones only for the local guess and local learning; for the local target,
        only random guesses.
      needs:
        - grid: { target: global, guess: [global, frozen] }
        - grid: { target: local, guess: local, auxiliary: [linear, cnn] }
        - grid: { target: global, guess: random, space: [weight, activity] }
        - grid: { target: global, guess: [ntk, fixed_ntk, local], space: [weight, activity], auxiliary: linear }
        - grid: { target: global, guess: local, space: [weight, activity], auxiliary: cnn }
        - grid: { target: local, guess: random, space: [weight, activity], auxiliary: linear }
        - grid: { target: global, guess: random, space: weight, averaged: false }
        - grid: { target: global, guess: local, space: weight, averaged: false, auxiliary: linear }
    learning_rate:
      seeds: 1
      note: >
        Thinned: one seed, three rates, and only backpropagation, local learning, random guesses, and the local guess in
        the activities.
      needs:
        - grid: &rates { optim.lr: "${forward_gradient.learning_rates}", target: global, guess: global }
        - grid: { <<: *rates, target: local, guess: local, auxiliary: "${forward_gradient.auxiliary}" }
        - grid: { <<: *rates, guess: random, space: [weight, activity] }
        - grid: { <<: *rates, guess: local, space: activity, auxiliary: "${forward_gradient.auxiliary}" }
    accuracy_16_blocks:
      seeds: 1
      note: >
        Thinned: one seed, only linear auxiliary nets, and of the guesses only random and local.
      needs:
        - grid: { model.name: resnet18_16, target: global, guess: [global, frozen] }
        - grid: { model.name: resnet18_16, target: local, guess: local, auxiliary: "${forward_gradient.auxiliaries}" }
        - grid: { model.name: resnet18_16, target: global, guess: random, space: [weight, activity] }
        - grid: { model.name: resnet18_16, target: global, guess: local, space: [weight, activity], auxiliary: "${forward_gradient.auxiliaries}" }
    width: { seeds: 1, note: "Thinned: one seed." }
    estimator_error: { seeds: 1, note: "Thinned: one seed." }
    noise: { seeds: 1, note: "Thinned: one seed." }
    accuracy_imagenet32:
      seeds: 1
      note: >
        This scale has no second data set: it uses the same data with a net of 1.5 times the width. Thinned: one seed,
        only linear auxiliary nets, and of the guesses only random and local.
    aligned_auxiliary:
      seeds: 1
      note: >
        Thinned: one seed, and the guess fixed_ntk is left out.
      needs:
        - grid: { model.name: resnet18_2, target: global, guess: [global, frozen] }
        - grid: { model.name: resnet18_2, target: local, guess: local, auxiliary: [copy, linear] }
        - grid: { model.name: resnet18_2, target: global, guess: local, space: [weight, activity], auxiliary: [copy, linear] }
