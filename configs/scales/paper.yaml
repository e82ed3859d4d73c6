# The papers' settings. Needs GPUs, and ImageNet has to be downloaded first (docs/data.md).
format: 3
about: the papers' data sets and networks
seeds: [0, 1, 2, 3]
job_minutes: 30
acid:
  warning: >-
    Gossip with 64 workers at the paper's learning rate was tried only with small nets and images, where it learns slowly
    at first (docs/results.md). Watch one such run before you start many.
  workers: [4, 8, 16, 32, 64]
  largest: 64
  plain_lr: 1.0
  recipes: true
  as_released: true
  large:
    data: imagenet
    model: resnet50
    workers: [16, 32, 64]
    epochs: 90
    milestones: [0.333333, 0.666666, 0.888888] # epochs 30, 60 and 80
    gradient_seconds: 0.64 # from table 6: 150 minutes for 14 000 gradients
    variation: 0.1
    bandwidth: 1.25e+10
  items: # as in the paper: three runs on CIFAR-10, one on ImageNet
    figure_1: &one_run { seeds: 1 }
    figure_3: &three_runs { seeds: 3 }
    figure_4: *three_runs
    figure_5: *one_run
    table_4: *three_runs
    table_5: *one_run
    table_6: *one_run
    engines: *three_runs
    learning_rate: *three_runs
    strength: *three_runs
    released_code: *three_runs
forward_gradient:
  about: the paper's data sets and networks
  training: { runtime: { log_every: 39 } } # as in the paper's figures
  auxiliary: cnn
  tangents: 64
  large: { data: imagenet32, width: 1.0 }
  recipes: true
  adjustments:
    - { when: { span: true }, use: { span_cutoff: released } }
    # The paper's mlp has 1024 units. In 16 blocks the released code halves them, which misses figure 8 (docs/check.md).
    - when: &mlp { auxiliary: mlp, model.name: resnet18_16, model.auxiliary_width: null, model.width: 1 }
      use: { model.auxiliary_width: 2 }
    - { when: { <<: *mlp, model.width: 0.5 }, use: { model.auxiliary_width: 1 } }
    - { when: { <<: *mlp, model.width: 2 }, use: { model.auxiliary_width: 4 } }
    - { when: { <<: *mlp, model.width: 4 }, use: { model.auxiliary_width: 8 } }
  data_sets:
    cifar100: { data.name: cifar100 }
    fashion_mnist: { data.name: fashion_mnist }
    imagenette: { data.name: imagenette }
  thinning: # four runs, as in the paper, but one where it prints no deviation
    - { when: { data.name: imagenet32 }, seeds: 1 }
    - { when: { item: [table_5, table_11, table_12] }, seeds: 1 }
