# For a first look: every cell and curve from a real training, in minutes on a laptop, without account or download.
format: 3
about: scikit-learn digits (8x8), small multilayer perceptron, single workers tested on 60 images each
seeds: [0]
job_minutes: 1
acid:
  largest: 64
  partitions: [iid]
  straggler_workers: 32
  slow_factors: [4.0]
  engine_epochs: 5
  released_width: 0.0625
  released_epochs: 1
  engine_stretch: 12
  learning_rates: [0.02, 0.08]
  strengths: [1.0, 0.25]
  weaker: 0.25
  disagreement: 100
  points: 4
  # both milestones come after the warm-up
  large: { data: digits, model: conv, epochs: 8, milestones: [0.7, 0.85] }
  items:
    narrow_ring:
      on_request: false
      note: A perceptron stands for the narrow ResNet-18.
      needs:
        - grid: &narrow_ring { method: allreduce, workers: 4, optim.lr: 0.025, optim.epochs: 10 }
        - grid: &narrow_gossip
            <<: *narrow_ring
            method: baseline
            graph: ring
            rate: [1.0, 2.0]
            pairing: availability
            fixed_count: true
            gradient_read: start
            init: mean_of_independent
        - grid: { <<: *narrow_gossip, method: acid, rate: 1.0, dynamics: released }
    small_images:
      on_request: false
      note: A perceptron stands for the narrow ResNet-18.
      needs:
        - grid: { method: allreduce, workers: "${acid.largest}" }
        - grid: { method: baseline, graph: ring, workers: "${acid.largest}", rate: [1.0, 2.0] }
        - grid: { method: acid, graph: ring, workers: "${acid.largest}", rate: 1.0 }
    stored_gradients: { on_request: false }
    gap_to_allreduce:
      note: "Thinned: two communication rates."
      needs:
        - grid: { method: allreduce, workers: 16 }
        - grid: { method: baseline, graph: complete, workers: 16, rate: [1.0, 4.0] }
    engines: { on_request: true }
    released_code: { on_request: true }
    learning_rate:
      on_request: true
      note: >
        Thinned: the net with BatchNorm and the baseline at two communications per gradient are left out.
      needs:
        - grid: &acid_rates { method: allreduce, workers: "${acid.largest}", optim.lr: "${acid.learning_rates}" }
        - grid: { <<: *acid_rates, method: baseline, graph: [complete, ring], rate: 1.0 }
        - grid: { <<: *acid_rates, method: acid, graph: ring, rate: 1.0, strength: [1.0, "${acid.weaker}"] }
    strength:
      note: "Thinned: 64 workers with the same data, two strengths, SGD with momentum, Poisson clocks."
      needs:
        - grid:
            method: acid
            graph: ring
            rate: 1.0
            workers: "${acid.largest}"
            strength: "${acid.strengths}"
            data.partition: "${acid.partitions}"
            evaluation.disagreement: "${acid.disagreement}"
            evaluation.points: "${acid.points}"
        - grid:
            method: baseline
            graph: ring
            rate: [1.0, 2.0]
            workers: "${acid.largest}"
            data.partition: "${acid.partitions}"
            evaluation.disagreement: "${acid.disagreement}"
            evaluation.points: "${acid.points}"
    figure_1:
      note: >
        This scale has no second data set; so that the figure takes seconds, it shows the net of Table 4, not that of
        Table 5.
      needs:
        - grid: { method: baseline, graph: ring, workers: "${acid.largest}", rate: [1.0, 2.0] }
        - grid: { method: acid, graph: ring, workers: "${acid.largest}", rate: 1.0 }
  training:
    runtime: { keep_weights: false }
    data: { name: digits }
    model: { name: mlp }
    # 166 gradients per worker with 64 workers; without momentum, a ring of 64 needs about chi1 = 208 time units to mix
    optim: { lr: 0.02, batch_size: 8, epochs: 60, clip: null }
    # evaluations take a tenth of a run's time
    evaluation: { points: 10, train_limit: 360, worker_images: 60, recalibration_batches: 10 }
  regimes:
    mlp: {}
    conv: &conv { model.name: conv, optim.epochs: 4, optim.warmup_epochs: 0.2, evaluation.points: 4 }
    conv_clipped: { <<: *conv, optim.clip: 1.0 }
    batch_norm:
      { model.name: resnet18, model.width: 0.0625, optim.epochs: 2, optim.warmup_epochs: 0.1, evaluation.points: 2 }
forward_gradient:
  about: scikit-learn digits (8x8), ResNet-18 with an eighth of the width, 44 steps
  auxiliary: linear
  learning_rates: [0.01, 0.05]
  widths: [0.0625, 0.125, 0.1875]
  tangents: 4
  large: { data: digits, width: 0.1875 }
  claims:
    B14:
      note: Unlike in the paper, the nets have 8 blocks and widths that differ by a factor of 3.
      experiments: []
      needs:
        - grid: &widths { model.width: "${forward_gradient.widths}", target: global, guess: random, space: [weight, activity] }
        - grid: { <<: *widths, guess: local, auxiliary: "${forward_gradient.auxiliary}" }
  data_sets: { imagenet32: {}, cifar100: {}, fashion_mnist: {}, imagenette: {} } # the same runs on digits stand for all
  adjustments: # no figure shows the curves of these runs
    - { when: { target: intermediate }, use: &final { evaluation.points: 1, measure.batches: 0 } }
    - { when: { auxiliary: predsim }, use: *final }
    - { when: { span: true }, use: *final }
    - { when: { distribution: rademacher }, use: *final }
    - { when: { model.name: resnet18_16, target: local }, use: *final }
    - { when: { auxiliary: [cnn, mlp], target: local, guess: random }, use: *final }
    - { when: { auxiliary: [cnn, mlp], guess: fixed_ntk }, use: *final }
    - { when: { model.name: resnet18_16, auxiliary: [mlp, linear], guess: [ntk, fixed_ntk] }, use: *final }
  training:
    runtime: { keep_weights: false }
    data: { name: digits, augmentation: none }
    model: { width: 0.125, init: default, auxiliaries: default }
    # the run is too short for a decaying learning rate
    optim: { batch_size: 64, epochs: 2, schedule: constant }
    evaluation: { points: 4, recalibration_batches: 3 }
    # within 44 steps, weights change too fast for BatchNorm's running averages to follow
    test_statistics: recalibrate
    measure: { batches: 1, batch_size: 32, tensors: false }
  items:
    auxiliary_width: # the runs of figure 2, and those of the other tables
      needs:
        - grid: { target: global, guess: global }
        - grid: &sizes { model.auxiliary_width: [null, 1], auxiliary: cnn, target: local, guess: local }
        - grid: { <<: *sizes, target: global, space: [weight, activity] }
    learning_rate:
      note: >
        Thinned: two rates, and only backpropagation, local learning, random guesses, and the local guess in
        the activities.
      needs:
        - grid: &rates { optim.lr: "${forward_gradient.learning_rates}", target: global, guess: global }
        - grid: { <<: *rates, target: local, guess: local, auxiliary: "${forward_gradient.auxiliary}" }
        - grid: { <<: *rates, guess: random, space: [weight, activity] }
        - grid: { <<: *rates, guess: local, space: activity, auxiliary: "${forward_gradient.auxiliary}" }
