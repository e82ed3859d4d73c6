# For one GPU and a day and a half: CIFAR-10 and ResNet-18 as in the papers, with shorter trainings, without ImageNet.
# `unlocked plan --scale gpu --runtime device=cuda` estimates the cost. This scale has not been run on a GPU yet.
format: 3
about: CIFAR-10, the papers' networks, shorter trainings
seeds: [0, 1, 2]
job_minutes: 20
acid:
  warning: >-
    Gossip with 64 workers at the paper's learning rate was tried only with small nets and images, where it learns slowly
    at first (docs/results.md). Watch one such run before you start many.
  about: CIFAR-10, ResNet-18, 30 epochs
  recipes: true
  as_released: true
  workers: [4, 16, 64]
  largest: 64
  straggler_workers: 16
  slow_factors: [4.0]
  released_epochs: 30
  disagreement: 512
  points: 10
  large:
    { data: cifar10, model: conv, workers: [16, 64], epochs: 30, milestones: [0.5, 0.75], variation: 0.1, bandwidth: 1.25e+10 }
  training:
    # 183 gradients per worker with 64 workers
    optim: { epochs: 30, warmup_epochs: 2 }
    evaluation: { points: 20 }
  regimes:
    mlp: { model.name: mlp, model.width: 8 }
    conv: { model.name: conv, model.width: 4, optim.clip: null }
    conv_clipped: { model.name: conv, model.width: 4, optim.clip: 1.0 }
    batch_norm: {} # the settings under `training`, unchanged
  items:
    learning_rate:
      seeds: 1
      note: "Thinned: one seed, three rates, and only the multilayer perceptron."
      needs:
        - grid: &rates { method: allreduce, workers: 64, optim.lr: [0.05, 0.1, 0.2] }
          regimes: &mlp [mlp]
        - { grid: { <<: *rates, method: baseline, graph: complete, rate: 1.0 }, regimes: *mlp }
        - { grid: { <<: *rates, method: baseline, graph: ring, rate: [1.0, 2.0] }, regimes: *mlp }
        - { grid: { <<: *rates, method: acid, graph: ring, rate: 1.0, strength: [1.0, 0.25] }, regimes: *mlp }
    strength:
      seeds: 1
      note: >
        Thinned: one seed, three strengths, 64 workers, and only SGD with momentum; label-sorted data are left out.
      needs:
        - grid: &weaker
            method: acid
            graph: ring
            rate: 1.0
            workers: 64
            strength: [1.0, 0.25, 0.0625]
            data.partition: [iid, dirichlet]
            evaluation.disagreement: 512
            evaluation.points: 10
          regimes: *mlp
        - grid: &doubled
            method: baseline
            graph: ring
            rate: [1.0, 2.0]
            workers: 64
            data.partition: [iid, dirichlet]
            evaluation.disagreement: 512
            evaluation.points: 10
          regimes: *mlp
        - { grid: { <<: *weaker, data.partition: iid, pairing: availability }, regimes: *mlp }
        - { grid: { <<: *doubled, data.partition: iid, pairing: availability }, regimes: *mlp }
    released_code: { seeds: 1, note: "Thinned: one seed." }
forward_gradient:
  about: CIFAR-10, ResNet-18, 10 epochs
  auxiliary: cnn
  tangents: 64
  large: { data: cifar10, width: 0.5 }
  recipes: true
  thinning: # cnn auxiliary nets, and Gaussian guesses, which the paper finds as good as Rademacher ones
    - { when: { item: [table_5, table_6, table_8, table_10, table_11, table_12, figure_2, figure_7] }, seeds: 1 }
    - { when: { distribution: rademacher, model.name: resnet18_16 }, seeds: 1 }
    - { when: { auxiliary: [mlp, linear] }, seeds: 1 }
    - when: { auxiliary: [mlp, linear], guess: [ntk, fixed_ntk, random] }
    - when: { distribution: rademacher, item: [table_5, table_8, table_10, table_12] }
    - when: { item: [table_8, table_10], space: activity }
    - when: { item: table_8, guess: ntk }
    - when: { item: [table_5, table_8, table_10], auxiliary: [mlp, linear] }
    - when: { data.name: imagenet32 }
    - when: { model.width: 4 }
  training:
    optim: { epochs: 10, schedule: proportional }
    evaluation: { points: 10 }
