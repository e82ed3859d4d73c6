# The published experiments, against which every run is held. No training reads this file, and no sheet changes it.
# An experiment has the settings of its cell or curve, and those of each rule that fits it; later rules win. All other
# settings have their defaults. docs/differences.md says what the paper and its code give, and how we read the rest.
defining: [method, graph, workers, rate] # a run with another value is no run of the cell
rules:
  - use:
      data.name: cifar10
      model.name: resnet18
      model.width: 1
      graph: ring
      rate: 1
      optim.lr: 0.1
      optim.momentum: 0.9
      optim.weight_decay: 5.0e-4
      optim.batch_size: 128
      optim.epochs: 300
      optim.schedule: large_batch
      optim.warmup_epochs: 5
      optim.milestones: [0.5, 0.75]
      optim.clip: 1
      pairing: availability
      fixed_count: true
      in_turn: true
      gradient_read: stored
      init: mean_of_independent
      dynamics: released
      clock.law: gamma
      clock.variation: 0.1
      clock.gradient_seconds: 0.043
      clock.latency: 5.0e-5
      clock.bandwidth: 1.25e+10
  - when: { data.name: imagenet }
    use:
      model.name: resnet50
      optim.epochs: 90
      optim.milestones: [0.333333, 0.666666, 0.888888]
      clock.gradient_seconds: 0.64
# How captions name a difference: by words with our values in place of `{}`, or by a phrase for each value or `any`.
words:
  workers: "{} workers"
  rate: "{} communications per gradient"
  optim.warmup_epochs: "{} epochs of warm-up"
  optim.milestones: learning rate divided at {} of the run
  optim.clip: gradient clipping {}
  strength: strength of the momentum {}
  engine: { processes: workers in processes of their own }
  pairing: { poisson: "pairs chosen by Poisson clocks in place of first come, first served" }
  fixed_count: { false: a random number of averagings per gradient }
  in_turn: { false: neighbours at random and not in turn }
  gradient_read:
    event: gradients taken at the weights to which they are applied, as in the theory and unlike the released code
    start: gradients that miss the averagings since their worker's last step, unlike in the released code
  init: { common: one initialisation in place of the mean of all workers' }
  dynamics: { exact: the paper's formula for the momentum in place of its code's }
  batch_norm:
    average: BatchNorm's statistics averaged over the workers
    worker0: BatchNorm's statistics of worker 0
  data.partition: "{} partition of the images"
  clock.law: "{} gradient times"
  clock.variation: { any: another model of time }
  clock.gradient_seconds: { any: another model of time }
  clock.latency: { any: another model of time }
  clock.bandwidth: { any: another model of time }
