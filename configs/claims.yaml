# The papers' claims, each as comparisons of the cells or curves that its paper shows. docs/verdicts.md has the rule.
#   claim, source   the claim in our words, and where the paper makes it; quoted if the wording was checked
#   main            whether the cheapest pair of each of its parts is trained before all other runs
#   parts           the comparisons. Among `cells`, each one with the settings `of` is paired with those with the settings
#                   `to` that are otherwise alike. The mean effect on `measure` should lie `above` or `below` a threshold.
#                   `refused` has to say so if the paper's own numbers fail that, on any data set.
#                   A part that is `computed` needs no training.
A2:
  paper: acid
  claim: On a large ring, A²CiD² acts like twice the communication.
  source: >-
    Nabli et al. 2023, figures 1 and 5 (b); abstract of the first version: "adding A²CiD² has the same effect as
    doubling the communication rate"
  conditions: >
    A²CiD² at one communication per gradient against the asynchronous baseline at two, on a ring of 64. The workers'
    final training loss may be at most 3 % higher, and their mean consensus distance at most a tenth larger. The
    setup of the narrow nets was chosen after a look at other seeds; those that are judged were fixed before their runs.
  parts:
    train_loss: &doubled
      says: training loss, A²CiD² / baseline at rate 2
      cells: { item: [figure_1] }
      measure: train_loss
      of: { method: acid, rate: 1 }
      to: { method: baseline, rate: 2 }
      below: 1.03
    distance:
      <<: *doubled
      says: consensus distance, A²CiD² / baseline at rate 2
      cells: { item: [figure_5] }
      measure: consensus_distance
      below: 1.1
A5:
  paper: acid
  claim: Asynchronous training takes less time than all-reduce.
  source: 'Nabli et al. 2023, tables 3 and 6; abstract: "reducing idle time"'
  conditions: >
    As in the paper, both compute the same number of gradients, with 4 to 64 workers. Our times follow from a model, not
    from GPUs: gradients of 43 ms (from the paper's table 3) that vary by a tenth (our assumption), links of 100 Gbit/s,
    and an all-reduce of ResNet-18 that overlaps the backward pass.
  shown_in: [acid_table_3]
  parts:
    same_gradients:
      says: time for the same gradients, all-reduce / asynchronous
      cells: { item: [table_3, table_6] }
      measure: minutes
      of: { method: allreduce }
      to: { method: [asynchronous, baseline] }
      above: 1
      computed: { function: compare_times, workers: [4, 8, 16, 32, 64], seeds: 3 }
A7:
  paper: acid
  main: true
  claim: On a large ring, A²CiD² lowers the training loss and raises the accuracy.
  source: Nabli et al. 2023, figure 4, tables 4 and 5
  conditions: >
    The paper shows this for 32 and 64 workers; up to 16, its tables show no gain. Both methods have one communication
    per gradient. The loss is the workers' final one, the accuracy that of their average. The setup of the narrow nets
    was chosen after a look at other seeds; those that are judged were fixed before their runs.
  parts:
    accuracy: &gain
      says: test accuracy, A²CiD² − baseline at the same rate
      cells: { item: [table_4, table_5], graph: ring, rate: 1, workers: [32, 64] }
      of: { method: acid }
      to: { method: baseline }
      above: 0
    train_loss:
      <<: *gain
      says: training loss, A²CiD² / baseline at the same rate
      cells: { item: [figure_4], workers: [32, 64] }
      measure: train_loss
      above: null
      below: 1
A11:
  paper: acid
  claim: On the complete graph, the asynchronous baseline is more accurate than all-reduce.
  source: Nabli et al. 2023, table 4
  conditions: The paper finds this on CIFAR-10 for every number of workers; on ImageNet its table 5 has all-reduce ahead.
  parts:
    accuracy:
      says: test accuracy, complete graph − all-reduce
      cells: { item: [table_4] }
      of: { method: baseline, graph: complete }
      to: { method: allreduce }
      above: 0
A12:
  paper: acid
  claim: On the complete graph, more workers raise the loss, and more communication lowers it again.
  source: Nabli et al. 2023, figure 3
  conditions: Asynchronous baseline, the workers' final training loss. The higher rate is shown for 64 workers.
  parts:
    workers:
      says: training loss on the complete graph, 64 / 4 workers
      cells: { item: [figure_3], graph: complete }
      measure: train_loss
      of: { workers: 64 }
      to: { workers: 4 }
      above: 1
    rate:
      says: training loss on the complete graph, rate 2 / rate 1
      cells: { item: [figure_3], graph: complete }
      measure: train_loss
      of: { rate: 2 }
      to: { rate: 1 }
      below: 1
    accuracy:
      says: test accuracy on the complete graph, rate 2 − rate 1
      cells: { item: [figure_3, table_4], graph: complete }
      of: { rate: 2 }
      to: { rate: 1 }
      above: 0
A13:
  paper: acid
  claim: First come, first served pairs neighbours uniformly.
  source: Nabli et al. 2023, figure 7
  conditions: >
    Simulated pairings of 32 workers with 500 gradients each, whose times vary by a tenth, at one communication per
    gradient. The theory needs uniform pairing for the constants of the graph, so χ₁ of the edges' counts may be at most
    a quarter above that of even counts.
  shown_in: [acid_figure_7]
  parts:
    complete: &uniform
      says: χ₁ of the pairings / that of even ones, complete graph
      measure: pairing
      below: 1.25
      computed: &pairings
        function: compare_pairings
        graph: complete
        workers: 32
        gradients: 500
        clock: { law: gamma, variation: 0.1 }
        seeds: 4
    exponential:
      <<: *uniform
      says: χ₁ of the pairings / that of even ones, exponential graph
      computed: { <<: *pairings, graph: exponential }
    ring:
      <<: *uniform
      says: χ₁ of the pairings / that of even ones, ring
      computed: { <<: *pairings, graph: ring }
A14:
  paper: acid
  claim: A²CiD² needs no more communications than accelerated synchronous methods.
  source: Nabli et al. 2023, table 2
  conditions: >
    Communications per unit of time at which the graph no longer slows convergence, computed from the graph. The paper
    prints their orders in n, so the exponents of the ratio are compared: least-squares slopes on logarithmic axes over
    n = 16, 32, …, 256, with the interval of the fit. Up to 0.1 counts as the same order.
  shown_in: [acid_table_2]
  parts:
    ring: &order
      says: exponent in n of communications, A²CiD² / synchronous, ring
      measure: communications
      below: 0.1
      computed: &orders { function: compare_communications, graph: ring, sizes: [16, 32, 64, 128, 256] }
      printed: 0 # n² for both
    star:
      <<: *order
      says: exponent in n of communications, A²CiD² / synchronous, star
      computed: { <<: *orders, graph: star }
      printed: -0.5 # n against n^1.5
    complete:
      <<: *order
      says: exponent in n of communications, A²CiD² / synchronous, complete graph
      computed: { <<: *orders, graph: complete }
      printed: -1 # n against n²
B1:
  paper: forward_gradient
  main: true
  claim: Local guesses are more accurate than random ones.
  source: 'Fournier et al. 2023, tables 2, 7 and 8; abstract: "drastically improves on random noise"'
  conditions: >
    The paper's own lead is about 40 points on CIFAR-10, but 4 to 6 on Fashion-MNIST in 8 blocks, so no size is asked
    for. Random guesses have the paper's learning rates, which are small for the ten epochs of the narrow nets.
  parts:
    weight: &ahead
      says: test accuracy in the weights, local − random guesses
      cells: &global_target { item: [table_2, table_3, table_7, table_8] }
      of: &local_weights { guess: local, space: weight }
      to: &random_weights { guess: random, space: weight }
      above: 0
    activity:
      <<: *ahead
      says: test accuracy in the activities, local − random guesses
      of: &local_activities { guess: local, space: activity }
      to: &random_activities { guess: random, space: activity }
B4:
  paper: forward_gradient
  main: true
  claim: A gap to backpropagation remains.
  source: "Fournier et al. 2023, the title's question; tables 2, 3, 7 and 8"
  conditions: A gap means more than one percentage point.
  parts:
    weight:
      says: test accuracy, local guesses in the weights − backpropagation
      cells: *global_target
      of: *local_weights
      to: { guess: global }
      below: -1
      refused: On Fashion-MNIST the paper has no gap in the weights.
    activity:
      says: test accuracy, local guesses in the activities − backpropagation
      cells: *global_target
      of: *local_activities
      to: { guess: global }
      below: -1
B5:
  paper: forward_gradient
  claim: NTK guesses lie between random and local ones.
  source: Fournier et al. 2023, tables 2, 3, 7 and 8
  conditions: The paper finds NTK guesses slightly better than random ones in most cases.
  parts:
    weight_local:
      <<: *ahead
      says: test accuracy in the weights, local − NTK guesses
      to: &ntk_weights { guess: ntk, space: weight }
    weight_ntk:
      <<: *ahead
      says: test accuracy in the weights, NTK − random guesses
      of: *ntk_weights
      refused: &below_noise On ImageNet32 the paper's NTK guesses are below its random ones.
    activity_local:
      <<: *ahead
      says: test accuracy in the activities, local − NTK guesses
      of: *local_activities
      to: &ntk_activities { guess: ntk, space: activity }
    activity_ntk:
      <<: *ahead
      says: test accuracy in the activities, NTK − random guesses
      of: *ntk_activities
      to: *random_activities
      refused: *below_noise
B8:
  paper: forward_gradient
  claim: Local guesses are more accurate in the weights than in the activities.
  source: Fournier et al. 2023, tables 2, 3, 7, 8 and 12
  parts:
    accuracy:
      says: test accuracy with local guesses, weights − activities
      cells: { item: [table_2, table_3, table_7, table_8, table_12] }
      of: &global_weights { target: global, guess: local, space: weight }
      to: &global_activities { target: global, guess: local, space: activity }
      above: 0
B9:
  paper: forward_gradient
  claim: Eight blocks are more accurate than sixteen.
  source: Fournier et al. 2023, tables 2 to 5, 7, 9 and 12
  parts:
    local: &fewer_blocks
      says: test accuracy with local guesses, 8 − 16 blocks
      cells: { item: [table_2, table_3, table_4, table_5, table_7, table_9, table_12] }
      of: { guess: local, model.name: resnet18_8 }
      to: { guess: local, model.name: resnet18_16 }
      above: 0
    random:
      <<: *fewer_blocks
      says: test accuracy with random guesses, 8 − 16 blocks
      of: { guess: random, model.name: resnet18_8 }
      to: { guess: random, model.name: resnet18_16 }
B10:
  paper: forward_gradient
  claim: With random guesses, deeper blocks are worse, and so is the local target.
  source: Fournier et al. 2023, figures 2 and 7; tables 2, 4 and 7 to 10
  conditions: >
    Depth: final training loss of cnn probes, which learn beside a net with the global target, on the last block that
    has one and on the first.
  parts:
    target:
      says: test accuracy with random guesses, global − local target
      cells: { item: [table_2, table_3, table_4, table_7, table_8, table_9, table_10] }
      of: { target: global, guess: random }
      to: { target: local, guess: random }
      above: 0
    depth_activity: &depth
      says: probes' training loss with random guesses in the activities, last / first block
      cells: { item: [figure_2, figure_7], probes: cnn }
      measure: probe_loss_growth
      of: *random_activities
      above: 1
    depth_weight:
      <<: *depth
      says: probes' training loss with random guesses in the weights, last / first block
      of: *random_weights
B11:
  paper: forward_gradient
  claim: The intermediate target is worse than the global and the local one.
  source: Fournier et al. 2023, text on table 5
  conditions: With a local guess, the local target is local learning.
  parts:
    local_guess:
      says: test accuracy with local guesses, global − intermediate target
      cells: &three_targets { item: [table_2, table_3, table_4, table_5] }
      of: { target: global, guess: local }
      to: &intermediate { target: intermediate, guess: local }
      above: 0
      refused: >
        The paper's text and its table disagree: with local guesses, table 5 has the intermediate target above the
        global one in 10 of 12 pairs.
    ntk_guess:
      says: test accuracy with NTK guesses, global − intermediate target
      cells: *three_targets
      of: { target: global, guess: ntk }
      to: { target: intermediate, guess: ntk }
      above: 0
    local_target:
      says: test accuracy with local guesses, local − intermediate target
      cells: *three_targets
      of: &local_learning { target: local, guess: local }
      to: *intermediate
      above: 0
B12:
  paper: forward_gradient
  claim: The span of a batch's guesses improves on one guess, but not on local learning.
  source: Fournier et al. 2023, table 6
  conditions: >
    The paper calls the improvement small, but its cells range from −7 to 27 points, so no size is asked for. Up to one
    percentage point counts as no improvement on local learning.
  parts:
    one_guess:
      says: test accuracy, span − one guess
      cells: &span { item: [table_2, table_3, table_4, table_6] }
      of: { span: true }
      to: { <<: *global_activities, span: [null, false] }
      above: 0
    local_learning:
      says: test accuracy, span − local learning
      cells: *span
      of: { span: true }
      to: *local_learning
      below: 1
B13:
  paper: forward_gradient
  claim: The cosine of local guess and global target is small, positive, rises with depth, and is larger in the weights.
  source: Fournier et al. 2023, figures 4, 5, 8 and 9
  conditions: >
    Cosine on fixed batches, mean over the second half of training, and over blocks unless two are compared. In the
    activities it is a mean over samples; small means below 0.5 there, as the paper's curves peak at about 0.08, 0.2 and
    0.7 in three blocks. In the weights it is that of all tensors of a block joined; the paper averages over the tensors.
    So do our figures, which show three of the blocks: these effects cannot be read from them.
  parts:
    activity:
      says: cosine of local guesses in the activities
      cells: &cosines { item: [figure_4, figure_5, figure_8, figure_9] }
      measure: cosine
      of: { space: activity }
      above: 0
      below: 0.5
    spaces:
      says: cosine of local guesses, weights − activities
      cells: *cosines
      measure: cosine
      of: { space: weight }
      to: { space: activity }
      above: 0
    depth_activity: &rising
      says: cosine in the activities, last estimated − first block
      cells: *cosines
      measure: cosine_rise
      of: { space: activity }
      above: 0
    depth_weight:
      <<: *rising
      says: cosine in the weights, last estimated − first block
      of: { space: weight }
B14:
  paper: forward_gradient
  claim: Width helps local guesses and harms random ones.
  source: Fournier et al. 2023, table 8
  conditions: The paper compares nets of 16 blocks at widths from 0.5 to 4.
  parts:
    local:
      says: test accuracy with local guesses, widest − narrowest net
      cells: { item: [table_8] }
      of: { guess: local, model.width: 4 }
      to: { guess: local, model.width: 0.5 }
      above: 0
    random:
      says: test accuracy with random guesses, widest − narrowest net
      cells: { item: [table_8] }
      of: { guess: random, model.width: 4 }
      to: { guess: random, model.width: 0.5 }
      below: 0
