# What the paper says about some of its runs, beyond training.yaml. Scales with `recipes: true` use it.
# Where several entries fit a run, the later one counts. The runs on ImageNet follow `acid.large` of the scale.

# The paper's cluster: pairs form first come, first served, gradient times are nearly equal, links have 100 Gbit/s. Our
# studies keep the Poisson clocks of the theory, as do the runs that measure disagreement or name their gradient times.
cluster:
  when: &cluster { study: [null, training], pairing: [null, availability], clock.law: null, evaluation.disagreement: [null, 0] }
  use:
    pairing: availability
    clock.law: gamma
    clock.variation: 0.1
    clock.gradient_seconds: 0.043 # from table 3: 20.9 minutes for 29 250 gradients of each of 4 workers
    clock.latency: 5.0e-5
    clock.bandwidth: 1.25e+10

# How the authors' code gossips (docs/differences.md); its clipping is in training.yaml. Nets without BatchNorm do not
# train from this initialisation. A grid that names one of these settings studies it, and gets none of the others.
as_released:
  switch: as_released
  when: { <<: *cluster, clock.law: [null, gamma], engine: [null, virtual], model.name: [resnet18, resnet50] }
  use:
    gradient_read: stored
    fixed_count: true
    in_turn: true
    dynamics: released
    init: mean_of_independent
