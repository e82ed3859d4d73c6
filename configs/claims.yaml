# Claims, expressed as statements that can be measured. To add a claim, add an entry here, and a function to
# `src/unlocked/analysis/statistics.py` if it needs a new statistic.
#   kind            published (made by the paper, the default), ours, others (made by another paper), or check (a formula)
#   claim, source   the claim in our words, and where the paper makes it; quoted if the wording was checked
#   main            whether it is a main claim of its paper: three seeds of its runs are trained before all others
#   needs           runs, as in items.yaml, with the scale's `claim_seeds`; `experiments` are translated by the scale.
#                   A scale can set other seeds, training setups (`regimes`) and `values` for a claim, and add a `note`
#   conditions      how the claim is tested here; the values that the runs have for `settings` are printed with it
#   parts           measurable statements: a statistic of the runs (of all, or of those that `runs` selects), its unit,
#                   and the side of a threshold (above, below, between) on which the effect should lie. Within `margin`
#                   of the threshold there is no difference. A claim holds if all its parts do, except those marked
#                   `limit`, which go beyond the paper's case; a limit with a `caveat` is shown next to the verdict
#   printed         in a part, what the paper prints on it: `cells` of <paper>/cells.csv, which get the same statistic
#                   and threshold as our runs; or one `value` with its `source`; or only a `figure`. If the paper's own
#                   numbers fail the part, on any data set, `refused` has to say so
A1:
  paper: acid
  kind: ours
  claim: A²CiD² lowers the consensus distance on the ring, and the more so the more workers there are.
  source: "ours; the paper compares consensus distances only on the ring of 64 (A2)"
  conditions: >
    Ring, one communication per gradient, SGD with momentum. Consensus distance: mean over training.
  settings: &training [data.name, data.partition, model.name, optim.lr, optim.momentum, clock.law, pairing, workers]
  needs:
    - grid: { method: [baseline, acid], graph: ring, workers: "${scale.acid.workers}", rate: 1.0 }
    - grid: { method: [baseline, acid], graph: ring, workers: "${scale.acid.largest}", rate: 1.0 }
  parts:
    ratio:
      says: consensus distance, A²CiD² / baseline at the same rate, n = ${scale.acid.largest}
      unit: ratio
      statistic: ratio
      arguments:
        measure: consensus_distance
        of: &acid_largest { method: acid, workers: "${scale.acid.largest}" }
        to: &baseline_largest { method: baseline, workers: "${scale.acid.largest}" }
      below: 1.0
    growth:
      says: exponent in n of the ratio of consensus distances, A²CiD² / baseline
      unit: exponent
      statistic: ratio_slope
      arguments: { measure: consensus_distance, of: { method: acid }, to: { method: baseline }, along: workers }
      below: 0.0
A2:
  paper: acid
  claim: On a large ring, A²CiD² acts like twice the communication.
  source: >-
    Nabli et al. 2023, figures 1 and 5 (b); abstract of the first version: "adding A²CiD² has the same effect as
    doubling the communication rate"
  values: &many { workers: "${scale.acid.largest}" }
  conditions: >
    The paper shows this for the training loss and the consensus distance on a ring of 64 workers (ImageNet). Here,
    ResNet-18 on a ring of ${claim.workers} decides: A²CiD² at one communication per gradient is compared with the
    asynchronous baseline at two. Its workers' final training loss may be at most 3 % higher, and their consensus
    distance (mean over training) at most a tenth larger. Limits, with ${scale.acid.largest} workers: test accuracy and
    loss of the average of all workers, also for a multilayer perceptron and a convolutional net without and with
    gradients clipped to norm 1, and the perceptron's distance with the dynamics of the released code and of the paper's
    definition.
  settings: &networks [data.name, data.partition, model.name, model.width, optim.batch_size, optim.epochs, optim.lr, optim.clip, workers]
  needs:
    - grid: { method: baseline, graph: ring, workers: "${scale.acid.largest}", rate: 2.0, data.partition: iid }
      regimes: &regimes [mlp, conv, conv_clipped, batch_norm]
    - grid: { method: acid, graph: ring, workers: "${scale.acid.largest}", rate: 1.0, data.partition: iid }
      regimes: *regimes
    - grid: { method: acid, graph: ring, workers: "${scale.acid.largest}", rate: 1.0, dynamics: released, data.partition: iid }
      regimes: [mlp]
    - { grid: { method: baseline, graph: ring, workers: "${claim.workers}", rate: 2.0, data.partition: iid }, regimes: [batch_norm] }
    - { grid: { method: acid, graph: ring, workers: "${claim.workers}", rate: 1.0, data.partition: iid }, regimes: [batch_norm] }
  parts:
    train_loss: &doubled
      says: training loss, A²CiD² / baseline at rate 2, n = ${claim.workers}
      unit: ratio
      statistic: mean_ratio
      arguments: &doubling { measure: train_loss, of: { method: acid, rate: 1 }, to: { method: baseline, rate: 2 } }
      runs: { model.name: resnet18, workers: "${claim.workers}" }
      below: 1.03
      printed: { figure: figure 1 }
    distance: &doubled_distance
      <<: *doubled
      says: consensus distance, A²CiD² / baseline at rate 2, n = ${claim.workers}
      arguments: { <<: *doubling, measure: consensus_distance }
      below: 1.1
      printed: { figure: figure 5 (b) }
    train_loss_fewer:
      <<: *doubled
      limit: true
      caveat: training loss with ${scale.acid.largest} workers
      says: training loss, A²CiD² / baseline at rate 2, n = ${scale.acid.largest}
      runs: &deep { model.name: resnet18, workers: "${scale.acid.largest}" }
      printed: {}
    distance_fewer:
      <<: *doubled_distance
      limit: true
      says: consensus distance, A²CiD² / baseline at rate 2, n = ${scale.acid.largest}
      runs: *deep
      printed: {}
    released:
      limit: true
      says: consensus distance of the MLP, A²CiD² (released dynamics) / baseline at rate 2
      unit: ratio
      statistic: ratio
      arguments:
        measure: consensus_distance
        of: { method: acid, model.name: mlp, dynamics: released }
        to: &mlp_baseline { method: baseline, model.name: mlp }
      between: [0.8, 1.25]
    exact:
      limit: true
      says: consensus distance of the MLP, A²CiD² (exact dynamics) / baseline at rate 2
      unit: ratio
      statistic: ratio
      arguments: { measure: consensus_distance, of: &mlp_acid { method: acid, model.name: mlp, dynamics: exact }, to: *mlp_baseline }
      below: 1.1
    accuracy_mlp: &doubled_accuracy
      limit: true
      says: test accuracy of the MLP, A²CiD² − baseline at rate 2
      unit: percentage points
      statistic: difference
      arguments: { measure: test_accuracy, of: *mlp_acid, to: *mlp_baseline }
      between: [-0.5, 0.5]
    accuracy_conv:
      <<: *doubled_accuracy
      says: test accuracy of the convolutional net, A²CiD² − baseline at rate 2
      arguments:
        measure: test_accuracy
        of: &conv_acid { method: acid, model.name: conv, optim.clip: null }
        to: &conv_baseline { method: baseline, model.name: conv, optim.clip: null }
    accuracy_conv_clipped:
      <<: *doubled_accuracy
      says: test accuracy of the convolutional net with clipping, A²CiD² − baseline at rate 2
      arguments:
        measure: test_accuracy
        of: &clipped_acid { method: acid, model.name: conv, optim.clip: 1.0 }
        to: &clipped_baseline { method: baseline, model.name: conv, optim.clip: 1.0 }
    accuracy_batch_norm:
      <<: *doubled_accuracy
      says: test accuracy of ResNet-18, A²CiD² − baseline at rate 2, n = ${scale.acid.largest} (published for n = 64 on ImageNet)
      statistic: mean_difference
      arguments: { <<: *doubling, measure: test_accuracy }
      runs: *deep
      printed: { cells: { item: table_5, graph: ring, workers: 64 } }
    loss_mlp: &doubled_loss
      limit: true
      says: test loss of the MLP, A²CiD² / baseline at rate 2
      unit: ratio
      statistic: ratio
      arguments: { measure: test_loss, of: *mlp_acid, to: *mlp_baseline }
      between: [0.97, 1.03]
    loss_conv:
      <<: *doubled_loss
      says: test loss of the convolutional net, A²CiD² / baseline at rate 2
      arguments: { measure: test_loss, of: *conv_acid, to: *conv_baseline }
    loss_conv_clipped:
      <<: *doubled_loss
      says: test loss of the convolutional net with clipping, A²CiD² / baseline at rate 2
      arguments: { measure: test_loss, of: *clipped_acid, to: *clipped_baseline }
    loss_batch_norm:
      <<: *doubled_loss
      says: test loss of ResNet-18, A²CiD² / baseline at rate 2
      arguments:
        measure: test_loss
        of: &deep_acid { <<: *deep, method: acid }
        to: &deep_baseline { <<: *deep, method: baseline }
A3:
  paper: acid
  kind: ours
  claim: A²CiD² does no harm on a well-connected graph.
  source: "ours; in the paper's theory the gain is √(χ₁/χ₂), which is near 1 on well-connected graphs"
  conditions: >
    Exponential graph of ${scale.acid.largest} workers, one communication per gradient. No harm means that the averaged
    model's test accuracy is at most 0.2 percentage points below that of the asynchronous baseline, a fraction of what
    the graph itself costs, and that the consensus distance (mean over training) is at most a tenth larger.
  settings: *training
  needs:
    - grid: { method: [baseline, acid], graph: exponential, workers: "${scale.acid.largest}" }
  parts:
    accuracy:
      says: test accuracy on the exponential graph, A²CiD² − baseline
      unit: percentage points
      statistic: mean_difference
      arguments: &momentum
        measure: test_accuracy
        of: { method: acid }
        to: { method: baseline }
        over: &gossip [data.name, graph, rate, workers] # the settings that tell the paper's experiments apart
      above: -0.2
      printed: { cells: { item: table_4, graph: exponential } }
    distance:
      says: consensus distance on the exponential graph, A²CiD² / baseline
      unit: ratio
      statistic: ratio
      arguments: { measure: consensus_distance, of: { method: acid }, to: { method: baseline } }
      below: 1.1
A4:
  paper: acid
  kind: ours
  claim: A²CiD² closes the gap of poorly connected graphs when workers have different data.
  source: "ours; the paper's rates (table 1) suggest it, but it leaves such trainings to future work"
  conditions: >
    Images partitioned by label over ${scale.acid.largest} workers with a Dirichlet distribution, one communication per
    gradient. The gap is the difference in the workers' own test accuracy (mean over workers) between the complete graph
    and the ring, both without the momentum of A²CiD²; the claim presupposes that there is one.
  settings: [data.name, data.partition, data.concentration, model.name, optim.lr, optim.momentum, clock.law, pairing, workers]
  needs:
    - grid: { method: baseline, graph: [complete, ring], workers: "${scale.acid.largest}", data.partition: dirichlet }
    - grid: { method: acid, graph: ring, workers: "${scale.acid.largest}", data.partition: dirichlet }
  parts:
    gain:
      says: workers' test accuracy on the ring, A²CiD² − baseline
      unit: percentage points
      statistic: difference
      arguments: { measure: worker_test_accuracy, of: { method: acid }, to: { method: baseline, graph: ring } }
      above: 0.0
      margin: 0.5
    gap:
      says: workers' test accuracy of the baseline, complete graph − ring
      unit: percentage points
      statistic: difference
      arguments: { measure: worker_test_accuracy, of: { graph: complete }, to: { method: baseline, graph: ring } }
      above: 0.0
A5:
  paper: acid
  claim: Asynchronous training takes less time than all-reduce.
  source: 'Nabli et al. 2023, tables 3 and 6; abstract: "reducing idle time"'
  conditions: >
    As in the paper, both compute the same number of gradients, with 4 to 64 workers. Our times follow from a model, not
    from GPUs: gradients of 43 ms (from the paper's table 3) that vary by a tenth (our assumption), links of 100 Gbit/s,
    and an all-reduce of ResNet-18 that overlaps the backward pass. The limits measure something else in trainings: the
    simulated time until the workers' training loss reaches the lowest level that both runs reach (within 2 %), while
    communication takes no time. They use a ring of ${scale.acid.straggler_workers} workers with nearly equal gradient
    times, also with one worker slower by a factor of ${scale.acid.slow_factors[-1]}, and the complete graph with
    exponential times, which no GPU has.
  settings: *training
  needs:
    - grid: # the same at all scales; `variation` only applies to the gamma distribution, 0.3 is its default
        <<: &irregular { clock.law: exponential, clock.variation: 0.3 }
        method: allreduce
        workers: ["${scale.acid.largest}"]
    - grid: { <<: *irregular, method: allreduce, workers: "${scale.acid.workers}" }
    - grid: { <<: *irregular, method: baseline, graph: complete, workers: ["${scale.acid.largest}"] }
    - grid: { <<: *irregular, method: baseline, graph: complete, workers: "${scale.acid.workers}" }
    - grid: &calm
        method: allreduce
        workers: "${scale.acid.straggler_workers}"
        clock.law: gamma
        clock.variation: 0.1
    - grid: &slow { <<: *calm, clock.slow_workers: 1, clock.slow_factor: "${scale.acid.slow_factors[-1]}" }
    - grid: { <<: *calm, method: baseline, graph: ring, pairing: availability }
    - grid: { <<: *slow, method: baseline, graph: ring, pairing: availability }
  parts:
    same_gradients:
      says: time for the same gradients, all-reduce / asynchronous
      unit: ratio
      statistic: synchronous_time
      arguments: { workers: [4, 8, 16, 32, 64], seeds: 3 }
      above: 1.0
      printed:
        cells: { item: [table_3, table_6] }
        statistic: mean_ratio
        arguments: { measure: minutes, of: { method: allreduce }, to: { method: [asynchronous, baseline] }, over: *gossip }
    equal_loss:
      limit: true
      caveat: to equal loss
      says: time to equal loss with nearly equal gradient times, all-reduce / asynchronous
      unit: ratio
      statistic: ratio
      arguments: { measure: time_to_loss, of: { method: allreduce }, to: { method: baseline } }
      runs: { clock.law: gamma, clock.slow_workers: 0, seed: "${scale.seeds}" }
      above: 1.0
    time:
      limit: true
      says: time to equal loss with exponential gradient times, all-reduce / asynchronous, n = ${scale.acid.largest}
      unit: ratio
      statistic: ratio
      arguments:
        measure: time_to_loss
        of: { method: allreduce, clock.law: exponential, workers: "${scale.acid.largest}" }
        to: { method: baseline, clock.law: exponential, workers: "${scale.acid.largest}" }
      above: 1.0
    growth:
      limit: true
      says: exponent in n of that ratio with exponential gradient times
      unit: exponent
      statistic: ratio_slope
      arguments:
        measure: time_to_loss
        of: { method: allreduce, clock.law: exponential }
        to: { method: baseline, clock.law: exponential }
        along: workers
      above: 0.0
    straggler:
      limit: true
      says: time to equal loss, all-reduce / asynchronous, with / without a slow worker
      unit: ratio
      statistic: ratio_growth
      arguments:
        measure: time_to_loss
        of: { method: allreduce, clock.law: gamma }
        to: { method: baseline, clock.law: gamma }
        after: { clock.slow_workers: 1 }
        before: { clock.slow_workers: 0 }
      above: 1.0
A6:
  paper: acid
  kind: check
  claim: On the ring, √(χ₁χ₂), the time scale of A²CiD², grows like n, and χ₁, that of the baseline, like n².
  source: "Nabli et al. 2023, theory"
  conditions: >
    Computed from the graph, without training or seeds. Exponents are least-squares slopes on logarithmic axes over
    n = 8, 16, …, 1024; the interval is that of the slope and shows how straight the line is.
  parts:
    baseline:
      says: exponent of χ₁ in n
      unit: exponent
      statistic: graph_exponent
      arguments: &sizes { graph: ring, quantity: chi1, sizes: [8, 16, 32, 64, 128, 256, 512, 1024] }
      between: [1.9, 2.1]
    acid:
      says: exponent of √(χ₁χ₂) in n
      unit: exponent
      statistic: graph_exponent
      arguments: { <<: *sizes, quantity: root }
      between: [0.9, 1.1]
A7:
  paper: acid
  main: true
  claim: On a large ring, A²CiD² lowers the training loss and raises the accuracy.
  source: Nabli et al. 2023, figure 4, tables 4 and 5
  values: *many
  conditions: >
    The paper shows this for 32 and 64 workers; up to 16, its tables show no gain. Here, ResNet-18 on a ring of
    ${claim.workers} decides, at one communication per gradient: the workers' final training loss, and the test accuracy
    of their average, with BatchNorm statistics from training batches. A difference that is not shown to be an
    improvement, but is shown to be within 0.3 percentage points (accuracy) or 2 % (loss), counts as no difference.
  settings: *networks
  needs:
    - grid: { method: [baseline, acid], graph: ring, workers: [16, "${scale.acid.largest}", "${claim.workers}"], rate: 1.0 }
      regimes: [batch_norm]
  parts:
    many: &gain
      says: test accuracy, A²CiD² − baseline at the same rate, n = ${claim.workers}
      unit: percentage points
      statistic: mean_difference
      arguments: *momentum
      runs: { workers: "${claim.workers}" }
      above: 0.0
      margin: 0.3
      printed: { cells: { item: [table_4, table_5], graph: ring, rate: 1, workers: [32, 64] } }
    train_loss:
      says: training loss, A²CiD² / baseline at the same rate, n = ${claim.workers}
      unit: ratio
      statistic: mean_ratio
      arguments: { <<: *momentum, measure: train_loss }
      runs: { workers: "${claim.workers}" }
      below: 1.0
      margin: 0.02
      printed: { figure: figure 4 }
    few:
      <<: *gain
      limit: true
      caveat: accuracy with 16 workers
      says: test accuracy, A²CiD² − baseline at the same rate, n = 16
      runs: { workers: 16 }
      printed:
        cells: { item: [table_4, table_5], graph: ring, rate: 1, workers: 16 }
        refused: With 16 workers the paper's tables show no gain.
A8:
  paper: acid
  kind: ours
  claim: On label-sorted data, A²CiD² with a weaker momentum is at least as accurate as doubling the communication rate.
  source: "ours; the papers have no weaker momentum"
  conditions: >
    Ring of ${scale.acid.largest} workers, each with images of few labels. A²CiD² at one communication per gradient,
    with constants computed for a quarter of χ₁, is compared with the asynchronous baseline at two. At least as accurate
    means at most 0.3 percentage points below.
  settings: [data.name, data.partition, model.name, model.width, optim.lr, optim.momentum, workers]
  needs:
    - grid: { method: baseline, graph: ring, workers: "${scale.acid.largest}", rate: 2.0, data.partition: label_sorted }
    - grid: { method: acid, graph: ring, workers: "${scale.acid.largest}", rate: 1.0, strength: [0.25, 1.0], data.partition: label_sorted }
  parts:
    workers: &weaker
      says: workers' own test accuracy, weaker A²CiD² − baseline at rate 2
      unit: percentage points
      statistic: difference
      arguments: { measure: worker_test_accuracy, of: { method: acid, strength: 0.25 }, to: { method: baseline } }
      above: -0.3
    average:
      <<: *weaker
      says: test accuracy of the average, weaker A²CiD² − baseline at rate 2
      arguments: { measure: test_accuracy, of: { method: acid, strength: 0.25 }, to: { method: baseline } }
    full:
      <<: *weaker
      says: workers' own test accuracy, weaker − full A²CiD²
      arguments: { measure: worker_test_accuracy, of: { method: acid, strength: 0.25 }, to: { method: acid, strength: 1.0 } }
      above: 0.0
      margin: 0.3
A9:
  paper: acid
  kind: ours
  claim: Across methods, loss difference is correlated with test loss, and more strongly than consensus distance is.
  source: "ours"
  conditions: >
    Kendall's rank correlation with the test loss of the average, over five methods with ${scale.acid.largest} workers:
    the asynchronous baseline on the complete graph, on the ring at one and at two communications per gradient, and
    A²CiD² on the ring at full and at a quarter of its strength. Loss difference: the workers' mean training loss minus
    that of their average, mean over the second half of training. Consensus distance: mean over training.
  settings: *training
  needs:
    - grid:
        <<: &measured { evaluation.disagreement: "${scale.acid.disagreement}", evaluation.points: "${scale.acid.points}" }
        method: baseline
        graph: complete
        workers: "${scale.acid.largest}"
        rate: 1.0
        data.partition: iid
    - grid: { method: baseline, graph: ring, workers: "${scale.acid.largest}", rate: [1.0, 2.0], data.partition: iid, <<: *measured }
    - grid: { method: acid, graph: ring, workers: "${scale.acid.largest}", rate: 1.0, strength: [1.0, 0.25], data.partition: iid, <<: *measured }
  parts:
    loss_difference: &orders
      says: rank correlation of loss difference and test loss
      unit: rank correlation
      statistic: rank_correlation
      arguments: &five
        measure: loss_difference
        to: test_loss
        runs:
          - { graph: complete }
          - { method: baseline, graph: ring, rate: 1.0 }
          - { method: baseline, graph: ring, rate: 2.0 }
          - { method: acid, strength: 1.0 }
          - { method: acid, strength: 0.25 }
      above: 0.0
    more_than_distance:
      <<: *orders
      says: rank correlation with the test loss, loss difference − consensus distance
      arguments: { <<: *five, minus: consensus_distance }
A10:
  paper: acid
  kind: ours
  claim: A²CiD² also improves on the baseline at the same rate in test loss, and in nets without BatchNorm.
  source: "ours; the papers trained nets with BatchNorm"
  conditions: >
    Ring of ${scale.acid.largest} workers, one communication per gradient. Test accuracy and loss of the average of all
    workers. A difference that is not shown to be an improvement, but is shown to be within 0.3 percentage points
    (accuracy) or 2 % (loss), counts as no difference.
  settings: *networks
  needs:
    - grid: { method: [baseline, acid], graph: ring, workers: "${scale.acid.largest}", rate: 1.0, data.partition: iid }
      regimes: *regimes
  parts:
    accuracy_mlp: &improved
      says: test accuracy of the MLP, A²CiD² − baseline at the same rate
      unit: percentage points
      statistic: difference
      arguments: { measure: test_accuracy, of: *mlp_acid, to: *mlp_baseline }
      above: 0.0
      margin: 0.3
    accuracy_conv:
      <<: *improved
      says: test accuracy of the convolutional net, A²CiD² − baseline at the same rate
      arguments: { measure: test_accuracy, of: *conv_acid, to: *conv_baseline }
    accuracy_conv_clipped:
      <<: *improved
      says: test accuracy of the convolutional net with clipping, A²CiD² − baseline at the same rate
      arguments: { measure: test_accuracy, of: *clipped_acid, to: *clipped_baseline }
    loss_mlp: &lower
      says: test loss of the MLP, A²CiD² / baseline at the same rate
      unit: ratio
      statistic: ratio
      arguments: { measure: test_loss, of: *mlp_acid, to: *mlp_baseline }
      below: 1.0
      margin: 0.02
    loss_conv:
      <<: *lower
      says: test loss of the convolutional net, A²CiD² / baseline at the same rate
      arguments: { measure: test_loss, of: *conv_acid, to: *conv_baseline }
    loss_conv_clipped:
      <<: *lower
      says: test loss of the convolutional net with clipping, A²CiD² / baseline at the same rate
      arguments: { measure: test_loss, of: *clipped_acid, to: *clipped_baseline }
    loss_batch_norm:
      <<: *lower
      says: test loss of ResNet-18, A²CiD² / baseline at the same rate
      arguments: { measure: test_loss, of: *deep_acid, to: *deep_baseline }
A11:
  paper: acid
  claim: On the complete graph, the asynchronous baseline is more accurate than all-reduce.
  source: Nabli et al. 2023, table 4
  values: *many
  conditions: >
    The paper finds this on CIFAR-10 for every number of workers; on ImageNet its table 5 has all-reduce ahead. One
    communication per gradient, test accuracy of the average of all workers. A difference that is not shown to be above
    0, but is shown to be within 0.3 percentage points of it, counts as no difference.
  settings: *training
  needs:
    - grid: { method: allreduce, workers: "${scale.acid.workers}" }
    - grid: { method: baseline, graph: complete, workers: "${scale.acid.workers}" }
    - grid: { method: allreduce, workers: "${claim.workers}" }
    - grid: { method: baseline, graph: complete, workers: "${claim.workers}" }
  parts:
    mean: &ahead
      says: test accuracy, complete graph − all-reduce, mean over n
      unit: percentage points
      statistic: mean_difference
      arguments: { measure: test_accuracy, of: { graph: complete }, to: { method: allreduce }, over: *gossip }
      above: 0.0
      margin: 0.3
      printed: { cells: { item: table_4 } }
    fewest:
      <<: *ahead
      says: test accuracy, complete graph − all-reduce, n = ${scale.acid.workers[0]}
      runs: { workers: "${scale.acid.workers[0]}" }
      printed: { cells: { item: table_4, workers: 4 } }
    most:
      <<: *ahead
      says: test accuracy, complete graph − all-reduce, n = ${claim.workers}
      runs: { workers: "${claim.workers}" }
      printed: { cells: { item: table_4, workers: 64 } }
A12:
  paper: acid
  claim: On the complete graph, more workers raise the loss, and more communication lowers it again.
  source: Nabli et al. 2023, figure 3
  values: *many
  conditions: >
    Asynchronous baseline, the workers' final training loss. The higher rate is two communications per gradient, with
    ${claim.workers} workers. The paper says that it closes the gap to all-reduce, but prints no loss; whether at
    most 3 % remain is a limit. Losses within 2 % count as no difference, and so do accuracies within 0.3 percentage
    points.
  settings: *training
  needs:
    - grid: { method: baseline, graph: complete, workers: ["${scale.acid.workers[0]}", "${claim.workers}"], rate: 1.0 }
    - grid: { method: baseline, graph: complete, workers: "${claim.workers}", rate: 2.0 }
    - grid: { method: allreduce, workers: "${claim.workers}" }
  parts:
    workers:
      says: training loss on the complete graph, most / fewest workers
      unit: ratio
      statistic: mean_ratio
      arguments: { measure: train_loss, along: workers }
      runs: { rate: 1 }
      above: 1.0
      margin: 0.02
      printed: { figure: figure 3 (a) }
    rate:
      says: training loss on the complete graph, rate 2 / rate 1
      unit: ratio
      statistic: mean_ratio
      arguments: &faster { measure: train_loss, of: { rate: 2 }, to: { rate: 1 }, over: *gossip }
      below: 1.0
      margin: 0.02
      printed: { figure: figure 3 (b) }
    accuracy:
      says: test accuracy on the complete graph, rate 2 − rate 1
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *faster, measure: test_accuracy }
      above: 0.0
      margin: 0.3
      printed: { cells: { item: [figure_3, table_4], graph: complete } }
    gap:
      limit: true
      says: training loss, complete graph at rate 2 / all-reduce
      unit: ratio
      statistic: mean_ratio
      arguments: { <<: *faster, to: { method: allreduce } }
      below: 1.03
      printed: { figure: figure 3 (b) }
A13:
  paper: acid
  claim: First come, first served pairs neighbours uniformly.
  source: Nabli et al. 2023, figure 7
  conditions: >
    Simulated pairings of 32 workers with 500 gradients each, whose times vary by a tenth, at one communication per
    gradient. The theory needs uniform pairing for the constants of the graph, so χ₁ of the edges' counts may be at most
    a quarter above that of even counts. Limits ask for more than the paper does: counts that spread at most a quarter
    more than those of independent draws.
  parts:
    complete: &uniform
      says: χ₁ of the pairings / that of even ones, complete graph
      unit: ratio
      statistic: pairing_unevenness
      arguments: &pairings
        { quantity: chi1, graph: complete, workers: 32, gradients: 500, clock: { law: gamma, variation: 0.1 }, seeds: 4 }
      below: 1.25
      printed: { figure: figure 7 }
    exponential:
      <<: *uniform
      says: χ₁ of the pairings / that of even ones, exponential graph
      arguments: { <<: *pairings, graph: exponential }
    ring:
      <<: *uniform
      says: χ₁ of the pairings / that of even ones, ring
      arguments: { <<: *pairings, graph: ring }
    spread_complete: &independent
      <<: *uniform
      limit: true
      says: spread of the pairings / that of independent draws, complete graph
      arguments: { <<: *pairings, quantity: spread }
      printed: {}
    spread_exponential:
      <<: *independent
      says: spread of the pairings / that of independent draws, exponential graph
      arguments: { <<: *pairings, quantity: spread, graph: exponential }
    spread_ring:
      <<: *independent
      says: spread of the pairings / that of independent draws, ring
      arguments: { <<: *pairings, quantity: spread, graph: ring }
A14:
  paper: acid
  claim: A²CiD² needs no more communications than accelerated synchronous methods.
  source: Nabli et al. 2023, table 2
  conditions: >
    Communications per unit of time at which the graph no longer slows convergence, computed from the graph, without
    training. The paper prints their orders in n, so the exponents of the ratio are compared: least-squares slopes on
    logarithmic axes over n = 16, 32, …, 256. Up to 0.1 counts as the same order.
  parts:
    ring: &order
      says: exponent in n of communications, A²CiD² / synchronous, ring
      unit: exponent
      statistic: communication_exponent
      arguments: &orders_in_n { graph: ring, sizes: [16, 32, 64, 128, 256] }
      below: 0.1
      printed: { value: 0.0, source: "table 2: n² for both" }
    star:
      <<: *order
      says: exponent in n of communications, A²CiD² / synchronous, star
      arguments: { <<: *orders_in_n, graph: star }
      printed: { value: -0.5, source: "table 2: n against n^1.5" }
    complete:
      <<: *order
      says: exponent in n of communications, A²CiD² / synchronous, complete graph
      arguments: { <<: *orders_in_n, graph: complete }
      printed: { value: -1.0, source: "table 2: n against n²" }
B1:
  paper: forward_gradient
  main: true
  claim: Local guesses are more accurate than random ones.
  source: 'Fournier et al. 2023, tables 2, 7 and 8; abstract: "drastically improves on random noise"'
  conditions: >
    Global target, ${scale.forward_gradient.auxiliary} auxiliary nets, test accuracy at the end of training. The paper's
    own lead is about 40 points on CIFAR-10, but 4 to 6 on Fashion-MNIST in 8 blocks, so no size is asked for. A
    difference that is not shown to be above 0, but is shown to be within one percentage point of it, counts as no
    difference.
  settings: &estimates [data.name, model.name, model.width, optim.lr, optim.epochs, optim.batch_size, averaged]
  needs:
    - grid: &heads
        target: global
        guess: local
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliary}"
    - grid: &noise { target: global, guess: random, space: [weight, activity] }
  parts:
    weight: &place
      says: test accuracy in the weights, local − random guesses
      unit: percentage points
      statistic: mean_difference
      arguments: &accuracy
        measure: test_accuracy
        of: { guess: local, space: weight }
        to: { guess: random, space: weight }
        over: [data.name, model.name, model.width, target, guess, distribution, auxiliary, space]
      above: 0.0
      margin: 1.0
      printed: &global_target { cells: { item: [table_2, table_3, table_7, table_8] } }
    activity:
      <<: *place
      says: test accuracy in the activities, local − random guesses
      arguments: { <<: *accuracy, of: { guess: local, space: activity }, to: { guess: random, space: activity } }
B2:
  paper: forward_gradient
  kind: others
  claim: Perturbing activities reduces the error of random-guess estimates against perturbing weights.
  source: "Ren et al. 2022, abstract"
  conditions: >
    Global target, one Gaussian guess. Error: norm of estimate − gradient, divided by the norm of the gradient, on one
    batch after a training with the local guess; root mean square over guesses (in the weights in closed form, in the
    activities over 64), then geometric mean over blocks. In the weights, a guess is either one direction for the whole
    batch, with one coefficient per tensor, or one direction per sample.
  settings: [data.name, model.name, model.width, optim.lr, optim.epochs, optim.batch_size]
  needs:
    - grid: &error_study { study: estimator_error, tangents: "${scale.forward_gradient.tangents}", auxiliary: "${scale.forward_gradient.auxiliary}" }
  parts:
    error:
      says: error of random guesses, activities / weights (direction per batch)
      unit: ratio
      statistic: ratio
      arguments: { measure: error_random_activity, against: error_random_weight, of: &study { study: estimator_error }, to: *study }
      below: 1.0
    error_per_sample:
      says: error of random guesses, activities / weights (direction per sample)
      unit: ratio
      statistic: ratio
      arguments: { measure: error_random_activity, against: error_random_weight_per_sample, of: *study, to: *study }
      below: 1.0
B3:
  paper: forward_gradient
  kind: ours
  claim: Local guesses are better aligned with the global target than random or NTK guesses.
  source: "ours; the paper shows the cosine of local guesses only (B13)"
  conditions: >
    Global target, ${scale.forward_gradient.auxiliary} auxiliary nets. Cosine between target and guess, mean over
    blocks: first on fixed batches, over the second half of each guess's own training; then, for all guesses at the same
    weights, on one batch at the end of a training with the local guess.
  settings: *estimates
  needs:
    - grid: { <<: *heads, guess: [local, ntk, fixed_ntk] }
    - grid: *noise
    - grid: *error_study
  parts:
    weight_random: &cosine
      says: cosine in the weights, local − random guesses
      unit: cosine
      statistic: difference
      arguments: { measure: cosine, of: { guess: local, space: weight }, to: { guess: random, space: weight } }
      above: 0.0
    weight_ntk:
      <<: *cosine
      says: cosine in the weights, local − NTK guesses
      arguments: { measure: cosine, of: { guess: local, space: weight }, to: { guess: ntk, space: weight } }
    weight_fixed_ntk:
      <<: *cosine
      says: cosine in the weights, local − fixed NTK guesses
      arguments: { measure: cosine, of: { guess: local, space: weight }, to: { guess: fixed_ntk, space: weight } }
    activity_random:
      <<: *cosine
      says: cosine in the activities, local − random guesses
      arguments: { measure: cosine, of: { guess: local, space: activity }, to: { guess: random, space: activity } }
    activity_ntk:
      <<: *cosine
      says: cosine in the activities, local − NTK guesses
      arguments: { measure: cosine, of: { guess: local, space: activity }, to: { guess: ntk, space: activity } }
    activity_fixed_ntk:
      <<: *cosine
      says: cosine in the activities, local − fixed NTK guesses
      arguments: { measure: cosine, of: { guess: local, space: activity }, to: { guess: fixed_ntk, space: activity } }
    weight_random_same_weights:
      <<: *cosine
      says: cosine in the weights at the same weights, local − random guesses
      arguments: { measure: alignment_local_weight, against: alignment_random_weight, of: *study, to: *study }
    weight_ntk_same_weights:
      <<: *cosine
      says: cosine in the weights at the same weights, local − NTK guesses
      arguments: { measure: alignment_local_weight, against: alignment_ntk_weight, of: *study, to: *study }
    weight_fixed_ntk_same_weights:
      <<: *cosine
      says: cosine in the weights at the same weights, local − fixed NTK guesses
      arguments: { measure: alignment_local_weight, against: alignment_fixed_ntk_weight, of: *study, to: *study }
    activity_random_same_weights:
      <<: *cosine
      says: cosine in the activities at the same weights, local − random guesses
      arguments: { measure: alignment_local_activity, against: alignment_random_activity, of: *study, to: *study }
    activity_ntk_same_weights:
      <<: *cosine
      says: cosine in the activities at the same weights, local − NTK guesses
      arguments: { measure: alignment_local_activity, against: alignment_ntk_activity, of: *study, to: *study }
    activity_fixed_ntk_same_weights:
      <<: *cosine
      says: cosine in the activities at the same weights, local − fixed NTK guesses
      arguments: { measure: alignment_local_activity, against: alignment_fixed_ntk_activity, of: *study, to: *study }
B4:
  paper: forward_gradient
  main: true
  claim: A gap to backpropagation remains.
  source: "Fournier et al. 2023, the title's question; tables 2, 3, 7 and 8"
  conditions: >
    Global target, local guess and ${scale.forward_gradient.auxiliary} auxiliary nets, compared with backpropagation in
    the same net, each at its own learning rate if a learning-rate sweep chose one. Test accuracy at the end of
    training. A gap means more than one percentage point.
  settings: *estimates
  needs:
    - grid: { target: global, guess: global }
    - grid: *heads
  parts:
    weight:
      says: test accuracy, local guesses in the weights − backpropagation
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *accuracy, of: { guess: local, space: weight }, to: { guess: global } }
      below: -1.0
      printed: { <<: *global_target, refused: On Fashion-MNIST the paper has no gap in the weights. }
    activity:
      says: test accuracy, local guesses in the activities − backpropagation
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *accuracy, of: { guess: local, space: activity }, to: { guess: global } }
      below: -1.0
      printed: *global_target
B5:
  paper: forward_gradient
  claim: NTK guesses lie between random and local ones.
  source: Fournier et al. 2023, tables 2, 3, 7 and 8
  conditions: >
    The paper finds NTK guesses slightly better than random ones in most cases.
    Global target, ${scale.forward_gradient.auxiliary} auxiliary nets, test accuracy at the end of training; each guess
    at its own learning rate if a learning-rate sweep chose one. A difference that is not shown to be above 0, but is
    shown to be within one percentage point of it, counts as no difference.
  settings: *estimates
  needs:
    - grid: { <<: *heads, guess: [local, ntk] }
    - grid: *noise
  parts:
    weight_local:
      <<: *place
      says: test accuracy in the weights, local − NTK guesses
      arguments: { <<: *accuracy, of: { guess: local, space: weight }, to: &ntk_weight { guess: ntk, space: weight } }
    weight_ntk:
      <<: *place
      says: test accuracy in the weights, NTK − random guesses
      arguments: { <<: *accuracy, of: *ntk_weight, to: { guess: random, space: weight } }
      printed: &below_noise { <<: *global_target, refused: On ImageNet32 the paper's NTK guesses are below its random ones. }
    activity_local:
      <<: *place
      says: test accuracy in the activities, local − NTK guesses
      arguments: { <<: *accuracy, of: { guess: local, space: activity }, to: &ntk_activity { guess: ntk, space: activity } }
    activity_ntk:
      <<: *place
      says: test accuracy in the activities, NTK − random guesses
      arguments: { <<: *accuracy, of: *ntk_activity, to: { guess: random, space: activity } }
      printed: *below_noise
B6:
  paper: forward_gradient
  kind: ours
  claim: Local guesses are more accurate than frozen blocks, and than the local learning from which they come.
  source: "ours"
  conditions: >
    Global target, local guess and ${scale.forward_gradient.auxiliary} auxiliary nets, compared with a net of which only
    the last block and the classifier are trained (frozen blocks), and with blocks that follow their own losses (local
    learning). Test accuracy at the end of training. A difference that is not shown to be above 0, but is shown to be
    within one percentage point of it, counts as no difference.
  settings: *estimates
  needs:
    - grid: *heads
    - grid: { target: global, guess: frozen }
    - grid: { target: local, guess: local, auxiliary: "${scale.forward_gradient.auxiliary}" }
  parts:
    weight_frozen:
      <<: *place
      says: test accuracy, local guesses in the weights − frozen blocks
      arguments: { <<: *accuracy, of: &in_weights { target: global, guess: local, space: weight }, to: { guess: frozen } }
      printed: {}
    activity_frozen:
      <<: *place
      says: test accuracy, local guesses in the activities − frozen blocks
      arguments: { <<: *accuracy, of: &in_activities { target: global, guess: local, space: activity }, to: { guess: frozen } }
      printed: {}
    weight_local_learning:
      <<: *place
      says: test accuracy, local guesses in the weights − local learning
      arguments: { <<: *accuracy, of: *in_weights, to: &local_learning { target: local, guess: local } }
      printed: &not_above_local_learning
        cells: &both_targets { item: [table_2, table_3, table_4, table_7, table_8, table_9, table_10] }
        refused: The paper's local guesses are level with local learning at best; it does not claim more.
    activity_local_learning:
      <<: *place
      says: test accuracy, local guesses in the activities − local learning
      arguments: { <<: *accuracy, of: *in_activities, to: *local_learning }
      printed: *not_above_local_learning
B7:
  paper: forward_gradient
  kind: ours
  claim: With their smaller error, random guesses in the activities train better than those in the weights.
  source: "ours"
  conditions: >
    Global target, one Gaussian guess; in the weights, it is one direction for the whole batch with one coefficient per
    tensor. Each space at its own learning rate if a learning-rate sweep chose one. Test accuracy at the end of
    training.
  settings: *estimates
  needs:
    - grid: *noise
  parts:
    accuracy:
      says: test accuracy with random guesses, activities − weights
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *accuracy, of: { guess: random, space: activity }, to: { guess: random, space: weight } }
      above: 0.0
      printed:
        <<: *global_target
        refused: Except on ImageNet32, the paper's random guesses are better in the weights; it does not claim otherwise.
B8:
  paper: forward_gradient
  claim: Local guesses are more accurate in the weights than in the activities.
  source: Fournier et al. 2023, tables 2, 3, 7, 8 and 12
  conditions: &accuracy_conditions >
    Global target, ${scale.forward_gradient.auxiliary} auxiliary nets, test accuracy at the end of training. A
    difference that is not shown to be above 0, but is shown to be within one percentage point of it, counts as no
    difference.
  settings: *estimates
  needs:
    - grid: *heads
  parts:
    accuracy:
      <<: *place
      says: test accuracy with local guesses, weights − activities
      arguments: { <<: *accuracy, of: *in_weights, to: *in_activities }
      printed: { cells: { item: [table_2, table_3, table_7, table_8, table_12] } }
B9:
  paper: forward_gradient
  claim: Eight blocks are more accurate than sixteen.
  source: Fournier et al. 2023, tables 2 to 5, 7, 9 and 12
  conditions: *accuracy_conditions
  settings: *estimates
  needs:
    - grid: { <<: *heads, model.name: &nets [resnet18_8, resnet18_16] }
    - grid: { <<: *noise, model.name: *nets }
  parts:
    local:
      <<: *place
      says: test accuracy with local guesses, 8 − 16 blocks
      arguments: { <<: *accuracy, of: { guess: local, model.name: resnet18_8 }, to: { guess: local, model.name: resnet18_16 } }
      printed: &in_blocks { cells: { item: [table_2, table_3, table_4, table_5, table_7, table_9, table_12] } }
    random:
      <<: *place
      says: test accuracy with random guesses, 8 − 16 blocks
      arguments: { <<: *accuracy, of: { guess: random, model.name: resnet18_8 }, to: { guess: random, model.name: resnet18_16 } }
      printed: *in_blocks
B10:
  paper: forward_gradient
  claim: With random guesses, deeper blocks are worse, and so is the local target.
  source: Fournier et al. 2023, figures 2 and 7; tables 2, 4 and 7 to 10
  conditions: >
    Depth: final training loss of cnn probes, which learn beside a net with the global target, on the last block that
    has one and on the first. Target: test accuracy at the end of training, mean over both spaces; the local target
    comes from ${scale.forward_gradient.auxiliary} auxiliary nets. Accuracies within one percentage point count as no
    difference.
  settings: *estimates
  needs:
    - grid: *noise
    - grid: { <<: *heads, target: local, guess: random }
    - grid: { <<: *noise, probes: cnn }
  parts:
    target:
      <<: *place
      says: test accuracy with random guesses, global − local target
      arguments: { <<: *accuracy, of: { target: global, guess: random }, to: { target: local, guess: random } }
      runs: { probes: null }
      printed: { cells: *both_targets }
    depth_activity: &depth
      says: probes' training loss with random guesses in the activities, last / first block
      unit: ratio
      statistic: level
      arguments: { measure: probe_loss_growth, of: { space: activity } }
      runs: { probes: cnn }
      above: 1.0
      printed: { figure: figures 2 and 7 }
    depth_weight:
      <<: *depth
      says: probes' training loss with random guesses in the weights, last / first block
      arguments: { measure: probe_loss_growth, of: { space: weight } }
B11:
  paper: forward_gradient
  claim: The intermediate target is worse than the global and the local one.
  source: Fournier et al. 2023, text on table 5
  conditions: >
    Test accuracy at the end of training with ${scale.forward_gradient.auxiliary} auxiliary nets, mean over both spaces.
    With a local guess, the local target is local learning. Accuracies within one percentage point count as no
    difference.
  settings: *estimates
  needs:
    - grid: { <<: *heads, target: [global, intermediate], guess: [local, ntk] }
    - grid: &learned { target: local, guess: local, auxiliary: "${scale.forward_gradient.auxiliary}" }
  parts:
    local_guess:
      <<: *place
      says: test accuracy with local guesses, global − intermediate target
      arguments: { <<: *accuracy, of: { target: global, guess: local }, to: &intermediate { target: intermediate, guess: local } }
      printed:
        cells: &three_targets { item: [table_2, table_3, table_4, table_5] }
        refused: >
          The paper's text and its table disagree: with local guesses, table 5 has the intermediate target above the
          global one in 10 of 12 pairs.
    ntk_guess:
      <<: *place
      says: test accuracy with NTK guesses, global − intermediate target
      arguments: { <<: *accuracy, of: { target: global, guess: ntk }, to: { target: intermediate, guess: ntk } }
      printed: { cells: *three_targets }
    local_target:
      <<: *place
      says: test accuracy with local guesses, local − intermediate target
      arguments: { <<: *accuracy, of: *local_learning, to: *intermediate }
      printed: { cells: *three_targets }
B12:
  paper: forward_gradient
  claim: The span of a batch's guesses improves on one guess, but not on local learning.
  source: Fournier et al. 2023, table 6
  conditions: >
    Global target and local guesses in the activities, ${scale.forward_gradient.auxiliary} auxiliary nets, test accuracy
    at the end of training. The paper calls the improvement small, but its cells range from −7 to 27 points, so no size
    is asked for. Accuracies within one percentage point count as no difference, and as no improvement on local learning.
  settings: *estimates
  needs:
    - grid: { <<: *heads, space: activity, span: [false, true] }
    - grid: *learned
  parts:
    one_guess:
      <<: *place
      says: test accuracy, span − one guess
      arguments: { <<: *accuracy, of: { span: true }, to: { <<: *in_activities, span: [null, false] } }
      printed: &span { cells: { item: [table_2, table_3, table_4, table_6] } }
    local_learning:
      says: test accuracy, span − local learning
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *accuracy, of: { span: true }, to: *local_learning }
      below: 1.0
      printed: *span
B13:
  paper: forward_gradient
  claim: The cosine of local guess and global target is small, positive, rises with depth, and is larger in the weights.
  source: Fournier et al. 2023, figures 4, 5, 8 and 9
  conditions: >
    Global target, ${scale.forward_gradient.auxiliary} auxiliary nets. Cosine on fixed batches, mean over the second
    half of training, and over blocks unless two are compared. In the activities it is a mean over samples; small means
    below 0.5 there, as the paper's curves peak at about 0.08, 0.2 and 0.7 in three blocks. In the weights it is that of
    all tensors of a block joined; the paper averages over the tensors.
  settings: *estimates
  needs:
    - grid: *heads
  parts:
    activity:
      says: cosine of local guesses in the activities
      unit: cosine
      statistic: level
      arguments: { measure: cosine, of: { space: activity } }
      between: [0.0, 0.5]
      printed: &in_figure_4 { figure: figures 4 and 8 }
    spaces:
      <<: *cosine
      says: cosine of local guesses, weights − activities
      arguments: { measure: cosine, of: { space: weight }, to: { space: activity } }
      printed: { figure: "figures 4, 5, 8 and 9" }
    depth_activity: &rising
      says: cosine in the activities, last estimated − first block
      unit: cosine
      statistic: level
      arguments: { measure: cosine_rise, of: { space: activity } }
      above: 0.0
      printed: *in_figure_4
    depth_weight:
      <<: *rising
      says: cosine in the weights, last estimated − first block
      arguments: { measure: cosine_rise, of: { space: weight } }
      printed: { figure: figures 5 and 9 }
B14:
  paper: forward_gradient
  claim: Width helps local guesses and harms random ones.
  source: Fournier et al. 2023, table 8
  conditions: >
    The paper compares nets of 16 blocks at widths from 0.5 to 4. Global target, ${scale.forward_gradient.auxiliary}
    auxiliary nets, test accuracy at the end of training, mean over both spaces. Accuracies within one percentage point
    count as no difference.
  settings: *estimates
  experiments:
    - { <<: *heads, model.name: resnet18_16, model.width: [0.5, 4] }
    - { <<: *noise, model.name: resnet18_16, model.width: [0.5, 4] }
  parts:
    local:
      <<: *place
      says: test accuracy with local guesses, widest − narrowest net
      arguments: { <<: *accuracy, of: { guess: local }, to: { guess: local }, along: model.width }
      printed: &widths { cells: { item: table_8 } }
    random:
      says: test accuracy with random guesses, widest − narrowest net
      unit: percentage points
      statistic: mean_difference
      arguments: { <<: *accuracy, of: { guess: random }, to: { guess: random }, along: model.width }
      below: 0.0
      margin: 1.0
      printed: *widths
