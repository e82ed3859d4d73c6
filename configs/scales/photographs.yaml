# Scale models of both papers, small enough for two cores: CIFAR-10, and ResNet-18 with BatchNorm and an eighth of the
# width. Gossip keeps the paper's recipe and its number of gradients per worker (regime `scale_model`); our own studies
# of it train for ten epochs. Forward gradients keep the paper's auxiliary nets and learning rates.
format: 3
shipped: photographs # of the papers' cells and curves, the shipped ones are trained unless others are asked for
about: CIFAR-10, ResNet-18 with BatchNorm and an eighth of the width
seeds: [0, 1, 2]
# Two more seeds for A7 with 16 workers, which three left undecided, and for the local and random guesses of B3.
more_seeds: [3, 4]
undecided: [A7, B3]
pilot_seeds: [100]
acid:
  about: CIFAR-10, ResNet-18 with BatchNorm and an eighth of the width
  workers: [4, 16]
  largest: 16
  straggler_workers: 16
  slow_factors: [4.0]
  released_width: 0.125
  released_epochs: 10
  learning_rates: [0.05, 0.15]
  disagreement: 512
  large: { data: tiny_imagenet, size: 32, model: resnet18, workers: [16], most_workers: 16, epochs: 5, milestones: [0.5, 0.75] }
  items:
    table_4: &scale_model # its other cells get the setting of these runs
      regimes: [scale_model]
      needs:
        - grid: &large_ring { method: [baseline, acid], graph: ring, pairing: availability, workers: 64, seed: "${seeds}" }
    figure_1: *scale_model
    figure_3: { <<: *scale_model, needs: [{ grid: { <<: *large_ring, method: baseline, graph: complete, seed: 0 } }] }
    figure_4: *scale_model
    figure_5: *scale_model
    stored_gradients:
      <<: *scale_model
      on_request: false
      needs:
        - grid: { <<: *large_ring, method: baseline, rate: [1.0, 2.0] }
        - grid: { <<: *large_ring, method: acid, gradient_read: stored }
    table_5:
      seeds: 1
      needs:
        - grid: &cluster
            method: allreduce
            workers: 16
            data.name: "${acid.large.data}"
            data.size: 32
            model.name: resnet18
            optim.epochs: "${acid.large.epochs}"
            optim.milestones: ["${acid.large.milestones}"]
            clock.law: gamma
            clock.variation: 0.3
            clock.latency: 5.0e-5
            clock.bandwidth: 1.25e+9
        - grid: { <<: *cluster, method: baseline, graph: ring, pairing: availability, rate: [1.0, 2.0] }
        - grid: { <<: *cluster, method: acid, graph: ring, pairing: availability, rate: 1.0 }
    table_6:
      regimes: [perceptron] # trains 20 times as fast as ResNet-18
      note: Ours are of a far shorter training, so only the ratios below the table can be compared with the paper's.
      needs:
        - grid: { method: allreduce, workers: 64 }
        - grid: { method: [baseline, acid], graph: exponential, workers: 64 }
    gap_to_allreduce:
      note: Two epochs, with a seed that no verdict uses.
      needs:
        - grid: &short
            method: allreduce
            workers: 16
            seed: "${pilot_seeds}"
            optim.lr: 0.1
            optim.epochs: 2
            optim.warmup_epochs: 0.1
            evaluation.points: 2
            evaluation.workers: never
        - grid: &often { <<: *short, method: baseline, graph: complete, rate: [1.0, 4.0, 16.0] }
        - grid: { <<: *short, optim.clip: 1.0 }
        - grid: { <<: *often, rate: 16.0, optim.clip: 1.0 }
    learning_rate:
      note: >
        Thinned: only the net with BatchNorm. The largest and the smallest rate have one seed and only one communication
        per gradient, and the smallest has no all-reduce.
      needs:
        - grid: &rates { method: allreduce, workers: 16, optim.lr: "${acid.learning_rates}" }
        - grid: &rates_of_baseline { <<: *rates, method: baseline, graph: ring, rate: [1.0, 2.0] }
        - grid: &rates_of_acid { <<: *rates, method: acid, graph: ring, rate: 1.0 }
        - grid: { <<: *rates, optim.lr: 0.45, seed: 0 }
        - grid: { <<: *rates_of_acid, optim.lr: [0.0167, 0.45], seed: 0 }
        - grid: { <<: *rates_of_baseline, rate: 1.0, optim.lr: [0.0167, 0.45], seed: 0 }
    strength:
      seeds: 1
      note: "Thinned: one seed, and only the multilayer perceptron."
      regimes: [mlp]
      caption: >
        A²CiD² on the ring at one communication per gradient, with constants computed for cχ₁ instead of χ₁: η =
        1/(2√(cχ₁χ₂)), α̃ = √(cχ₁/χ₂)/2. c = 1 is the paper's choice; c = χ₂/χ₁ gives the asynchronous baseline. Left of
        each panel: the baseline at two communications per gradient. All values are relative to the baseline at one,
        with the same data and pairing. Workers are paired by Poisson clocks, or first come, first served, as on real
        machines. Consensus distance and loss difference (the workers' mean training loss minus that of their average)
        are means over the training; accuracy is that of single workers at its end.
      needs:
        - grid: &weaker
            method: acid
            graph: ring
            rate: 1.0
            workers: 16
            strength: [1.0, 0.25, 0.0625]
            data.partition: [iid, dirichlet]
            evaluation.disagreement: "${acid.disagreement}"
        - grid: &against
            method: baseline
            graph: ring
            rate: [1.0, 2.0]
            workers: 16
            data.partition: [iid, dirichlet]
            evaluation.disagreement: "${acid.disagreement}"
        - grid: { <<: *weaker, data.partition: iid, pairing: availability }
        - grid: { <<: *against, data.partition: iid, pairing: availability }
    engines: { on_request: true } # not shipped
    released_code: { on_request: true, seeds: 1, note: "Thinned: one seed." }
  training:
    model: { width: 0.125 }
    # one learning rate for all methods, as in the papers; no other rate is clearly better for all-reduce
    optim: { lr: 0.15, batch_size: 16, epochs: 10, warmup_epochs: 0.5, clip: null }
    # gradient times on GPUs vary little
    clock: { law: gamma, variation: 0.1 }
    evaluation: { points: 10, train_limit: 2000, worker_images: 2000, recalibration_batches: 50 }
  claims: # the paper makes A2, A7, A11 and A12 for 64 workers; all but A2 and A7 are judged by the fastest net
    A1: { regimes: [perceptron] }
    A7:
      <<: &many { values: { workers: 64 } }
      note: With 16 workers, trainings have ten epochs of all images, far fewer than the paper's.
      needs:
        - { grid: *large_ring, regimes: [scale_model] }
        - grid: { method: [baseline, acid], graph: ring, workers: 16 }
    A2:
      <<: *many
      note: >
        With 16 workers, trainings have ten epochs of all images, far fewer than the paper's. The perceptron has three
        times its best learning rate, which favours A²CiD².
      needs:
        - { grid: { method: baseline, graph: ring, workers: 16, rate: 2.0 }, regimes: &two_nets [mlp, batch_norm] }
        - { grid: &single { method: acid, graph: ring, workers: 16, rate: 1.0 }, regimes: *two_nets }
        - { grid: { <<: *single, dynamics: released }, regimes: [mlp] }
        - { grid: { <<: *large_ring, method: baseline, rate: 2.0 }, regimes: [scale_model] }
        - { grid: { <<: *large_ring, method: acid }, regimes: [scale_model] }
    A8: &not_run { needs: [] }
    A9: *not_run
    A10: { needs: [{ grid: { <<: *single, method: [baseline, acid] }, regimes: [perceptron, batch_norm] }] }
    # about a difference of only 0.2 percentage points: ten seeds left it undecided, `unlocked claims --power` gave 25
    A3:
      regimes: [perceptron]
      seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24]
    A4: { regimes: [perceptron] }
    A5: { regimes: [perceptron] }
    A11: &not_resnet { <<: *many, regimes: [perceptron], note: The net is a perceptron instead of the paper's ResNet-18. }
    A12: *not_resnet
  regimes:
    mlp: { model.name: mlp, model.width: 1, optim.lr: 0.05 }
    perceptron: { model.name: mlp, model.width: 1, optim.lr: 0.0167 } # the best learning rate for the perceptron
    conv: { model.name: conv, model.width: 1, optim.lr: 0.05 }
    conv_clipped: { model.name: conv, model.width: 1, optim.lr: 0.05, optim.clip: 1.0 }
    batch_norm: {} # the settings under `training`, unchanged
    # The paper's recipe with an eighth of the width, of the batch and of the images. So every worker computes as many
    # gradients as in the paper, and all-reduce can fit the training images, as with the paper's net.
    scale_model:
      data.train_limit: 6250
      optim.lr: 0.1
      optim.epochs: 300
      optim.warmup_epochs: 5
      optim.clip: 1.0
      evaluation.points: 20
forward_gradient:
  about: CIFAR-10, ResNet-18 with an eighth of the width and auxiliary nets of the paper's size, 10 epochs
  auxiliary: cnn
  tangents: 8
  learning_rates: [0.0167, 0.05]
  large: { data: tiny_imagenet, width: 0.125 }
  recipes: true
  adjustments: # an eighth of the width would leave a cnn 4 hidden channels, and cost local guesses 13 points
    - { when: &hidden { auxiliary: [cnn, mlp] }, use: { model.auxiliary_width: 1 } }
    - { when: { probes: cnn }, use: { model.auxiliary_width: 1 } }
    - { when: { <<: *hidden, model.name: resnet18_16, model.width: 0.0625 }, use: { model.auxiliary_width: 0.5 } }
    - { when: { auxiliary: mlp }, use: { model.auxiliaries: as_released } }
    - { when: { guess: local, space: weight }, use: { measure.tensors: true } } # so that figures 5 and 9 share runs
  regimes:
    # Ten epochs are too few for the paper's rates of random guesses (figure `learning_rate`). Claims give them the
    # rate of all other methods, so that they are not beaten unfairly; the paper's tables keep the paper's rates.
    one_rate: { optim.lr: 0.05 }
    narrow: { optim.lr: 0.05, model.auxiliary_width: null, measure.tensors: false }
  claims:
    B1: &one_rate
      regimes: [one_rate]
      note: Random guesses have the learning rate 0.05; the paper's 0.005 and 0.01 are meant for ten times the epochs.
    B2: { regimes: [narrow], note: The net was trained with auxiliary nets of 4 hidden channels instead of 32. }
    B3:
      regimes: [narrow]
      note: The auxiliary nets have 4 hidden channels instead of 32.
      needs:
        - grid: &noise { target: global, guess: random, space: [weight, activity] }
        - grid: { <<: *noise, guess: local, auxiliary: cnn }
        - grid: { study: estimator_error, tangents: "${forward_gradient.tangents}", auxiliary: cnn, seed: "${seeds}" }
    B5: { <<: *one_rate, seeds: [0] }
    B7: *one_rate
    B9: { seeds: [0], note: Random guesses have the paper's learning rates in both nets. }
    B10: *not_run
    B11: *not_run
    B12: *not_run
    B14: { <<: *not_run, experiments: [] }
  data_sets:
    imagenet32: { data.name: "${forward_gradient.large.data}", data.size: 32, optim.epochs: 5 }
    cifar100: { data.name: cifar100 }
    fashion_mnist: { data.name: fashion_mnist }
    imagenette: { data.name: imagenette, data.size: 64 }
  items: # ours have narrow auxiliary nets; `auxiliary_width` compares both sizes
    auxiliary_width:
      regimes: [one_rate]
      needs:
        - grid: { target: global, guess: global }
        - { grid: &learned { target: local, guess: local, auxiliary: cnn }, regimes: [narrow] }
        - { grid: &local { target: global, guess: local, space: [weight, activity], auxiliary: cnn }, regimes: [narrow] }
        - grid: *local
        - grid: *learned
    learning_rate:
      regimes: [narrow]
      seeds: 1
      note: "Auxiliary nets with 4 hidden channels. Thinned: one seed, and of the guesses only random and local."
      needs:
        - grid: &rates_of_guesses { optim.lr: "${forward_gradient.learning_rates}", target: global, guess: global }
        - grid: { <<: *rates_of_guesses, target: local, guess: local, auxiliary: cnn }
        - grid: { <<: *rates_of_guesses, guess: random, space: [weight, activity] }
        - grid: { <<: *rates_of_guesses, guess: random, space: weight, optim.lr: 0.005 } # the paper's
        - grid: { <<: *rates_of_guesses, guess: local, space: [weight, activity], auxiliary: cnn }
  training:
    model: { width: 0.125, init: default, auxiliaries: default }
    optim: { epochs: 10, schedule: proportional }
    evaluation: { points: 10 }
    measure: { batches: 2, batch_size: 128, tensors: false }
