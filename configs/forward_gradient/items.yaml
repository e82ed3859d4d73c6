# Tables and figures of forward gradients. The keys of an entry are explained in ../acid/items.yaml.
# The paper's own come first. A table runs the experiments of its cells in cells.csv, a figure its `experiments`. Both
# are in the paper's settings, which each scale translates (`data_sets`, `large`) and thins (`thinning`).
table_1:
  kind: table
  label: Table 1
  title: what each method unlocks and computes
  caption: >
    For every guess and target: which waiting between blocks it removes, and the products that the update of a block
    takes.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_1
table_2:
  kind: table
  label: Table 2
  title: global target, 16 blocks
  paper_setting: CIFAR-10 and ImageNet32, ResNet-18, 100 and 70 epochs
  caption: >
    Test accuracy after the last epoch. Guesses come from trained (local) or newly drawn (NTK) auxiliary nets of three
    kinds, or are noise; they perturb the activities or the weights. Each block is one convolution, without skip
    connections.
  build: unlocked.papers.forward_gradient.items.paper_tables.global_target
  panels: { final: [test_accuracy] }
  headline: [{ data.name: cifar10, distribution: gaussian }]
table_3:
  kind: table
  label: Table 3
  title: global target, 8 blocks
  paper_setting: CIFAR-10 and ImageNet32, ResNet-18, 100 and 70 epochs
  caption: >
    Test accuracy after the last epoch. Guesses come from trained (local) or newly drawn (NTK) auxiliary nets of three
    kinds; they perturb the activities or the weights. Each block is one residual block.
  build: unlocked.papers.forward_gradient.items.paper_tables.global_target
  panels: { final: [test_accuracy] }
  headline: [{ data.name: cifar10, guess: [global, local], auxiliary: [cnn, null] }]
table_4:
  kind: table
  label: Table 4
  title: local target
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. Every block follows the loss of its own auxiliary net: exactly (local learning),
    or along a random guess.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_4
  panels: { final: [test_accuracy] }
  headline: [{ model.name: resnet18_8, guess: local, auxiliary: cnn }]
table_5:
  kind: table
  label: Table 5
  title: intermediate target
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. The target of a block is the gradient of the next block's local loss.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_5
  panels: { final: [test_accuracy] }
table_6:
  kind: table
  label: Table 6
  title: projection on the span of a batch's guesses
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. Global target and local guesses in the activities: every sample's target is
    projected on the span of the guesses of all samples in the batch. Tables 2 and 3 have the projection on the sample's
    own guess.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_6
  panels: { final: [test_accuracy] }
table_7:
  kind: table
  label: Table 7
  title: global target on other data sets
  paper_setting: CIFAR-100, Fashion-MNIST and Imagenette, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. The methods of tables 2 and 3. The data sets, which the paper prints side by
    side, follow each other.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_7
  panels: { final: [test_accuracy] }
table_8:
  kind: table
  label: Table 8
  title: global target at other widths
  paper_setting: CIFAR-10, ResNet-18 at width 1/2, 2 and 4, 100 epochs
  caption: >
    Test accuracy after the last epoch. 16 blocks. The width is a factor on the channels of the net and of its auxiliary
    nets, relative to table 2.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_8
  panels: { final: [test_accuracy] }
table_9:
  kind: table
  label: Table 9
  title: local target on other data sets
  paper_setting: CIFAR-100, Fashion-MNIST and Imagenette, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. The methods of table 4.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_9
  panels: { final: [test_accuracy] }
table_10:
  kind: table
  label: Table 10
  title: local target at other widths
  paper_setting: CIFAR-10, ResNet-18 at width 1/2, 2 and 4, 100 epochs
  caption: >
    Test accuracy after the last epoch. 16 blocks. The width is a factor on the channels of the net and of its auxiliary
    nets, relative to table 4.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_10
  panels: { final: [test_accuracy] }
table_11:
  kind: table
  label: Table 11
  title: fixed NTK guesses
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. Global target; the guess comes from auxiliary nets that keep their initial
    weights.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_11
  panels: { final: [test_accuracy] }
table_12:
  kind: table
  label: Table 12
  title: predsim as the local loss
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Test accuracy after the last epoch. The local loss of Nøkland and Eidnes (2019), which mostly compares the
    similarities of samples with those of their labels, gives the guess (global target) or the target.
  build: unlocked.papers.forward_gradient.items.paper_tables.table_12
  panels: { final: [test_accuracy] }
figure_1:
  kind: figure
  label: Figure 1
  title: projection of the global target onto a local guess
  caption: >
    Schematic of the paper's best use of forward gradients. For block j, the guess G is the gradient of its local loss
    a_j. A Jacobian-vector product through the later blocks gives <T, G>, i.e. how far the gradient T of the global loss
    points along G, without computing T itself. The update is the projection of T onto G.
  build: unlocked.papers.forward_gradient.items.schematic.figure_1
figure_2:
  kind: figure
  label: Figure 2
  title: local loss by block, 8 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Loss of a cnn auxiliary net on each block's output at the end of training. Backpropagation and random guesses with
    the global target have no auxiliary nets; theirs are probes, which learn beside the net and send no gradient into
    it. The target is the global one unless the legend says otherwise. Lines show the mean over seeds, bands the range.
    Auxiliary nets and probes have the paper's size at every scale.
  build: unlocked.papers.forward_gradient.items.paper_figures.losses_by_block
  panels: { over_epochs: [block_test_loss/0, probe_test_loss/0] }
  experiments:
    - &probed_8
      <<: &blocks_8 { data.name: cifar10, model.name: resnet18_8, model.width: 1 }
      model.auxiliary_width: 1
      target: global
      guess: global
      probes: cnn
    - { <<: *blocks_8, model.auxiliary_width: 1, target: local, guess: local, auxiliary: cnn }
    - { <<: *blocks_8, model.auxiliary_width: 1, target: global, guess: local, auxiliary: cnn, space: [activity, weight] }
    - { <<: *probed_8, guess: random, distribution: gaussian, space: [activity, weight] }
    - { <<: *blocks_8, model.auxiliary_width: 1, target: local, guess: random, distribution: gaussian, auxiliary: cnn, space: [activity, weight] }
figure_3:
  kind: figure
  over_time: true
  label: Figure 3
  title: loss over the training, 8 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target; local and NTK guesses come from cnn auxiliary nets. Lines show the mean over seeds, bands the range.
    Published curves are means over the last five epochs, and so are ours where they lie on them; elsewhere our training
    loss is the mean since the previous evaluation. The paper names no space: its local guess matches the activities.
  build: unlocked.papers.forward_gradient.items.paper_figures.losses_over_epochs
  panels: { over_epochs: [train_loss, test_loss] }
  experiments:
    - { <<: *blocks_8, target: global, guess: global }
    - { <<: *blocks_8, target: global, guess: [local, ntk], auxiliary: cnn, space: [activity, weight] }
    - { <<: *blocks_8, target: global, guess: random, distribution: gaussian, space: [activity, weight] }
figure_4:
  kind: figure
  over_time: true
  label: Figure 4
  title: local guesses in the activities, 8 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target, for each kind of auxiliary net. Odd rows: local loss of the block on training batches and on the
    test set. Even rows: cosine between the local guess and the global target, mean over samples.
    Published curves are smoothed, and so are ours where they lie on them; elsewhere our cosines are of fixed batches.
    Lines show the mean over seeds, bands the range.
    Auxiliary nets shrink with the net's width, unless the scale gives them their own.
  build: unlocked.papers.forward_gradient.items.paper_figures.local_guesses
  panels: { over_epochs: [block_train_loss/0, block_test_loss/0, cosine/0, cosine/6] }
  experiments:
    - { <<: *blocks_8, target: global, guess: local, auxiliary: [cnn, mlp, linear], space: activity }
figure_5:
  kind: figure
  over_time: true
  label: Figure 5
  title: local guesses in the weights, 8 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target, for each kind of auxiliary net. Odd rows: local loss of the block on training batches and on the
    test set. Even rows: cosine between the local guess and the global target, mean over the block's parameter tensors.
    Published curves are smoothed, and so are ours where they lie on them; elsewhere our cosines are of fixed batches.
    Lines show the mean over seeds, bands the range.
    Auxiliary nets shrink with the net's width, unless the scale gives them their own.
  build: unlocked.papers.forward_gradient.items.paper_figures.local_guesses
  panels: { over_epochs: [block_train_loss/0, block_test_loss/0, cosine/0, cosine/6] }
  experiments:
    - { <<: *blocks_8, target: global, guess: local, auxiliary: [cnn, mlp, linear], space: weight, measure.tensors: true }
figure_6:
  kind: figure
  over_time: true
  label: Figure 6
  title: loss over the training, 16 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target; local and NTK guesses come from cnn auxiliary nets. Lines show the mean over seeds, bands the range.
    Published curves are means over the last five epochs, and so are ours where they lie on them; elsewhere our training
    loss is the mean since the previous evaluation. The paper names no space: its local guess matches the activities.
  build: unlocked.papers.forward_gradient.items.paper_figures.losses_over_epochs
  panels: { over_epochs: [train_loss, test_loss] }
  experiments:
    - { <<: &blocks_16 { <<: *blocks_8, model.name: resnet18_16 }, target: global, guess: global }
    - { <<: *blocks_16, target: global, guess: [local, ntk], auxiliary: cnn, space: [activity, weight] }
    - { <<: *blocks_16, target: global, guess: random, distribution: gaussian, space: [activity, weight] }
figure_7:
  kind: figure
  label: Figure 7
  title: local loss by block, 16 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Loss of a cnn auxiliary net on each block's output at the end of training. Backpropagation and random guesses with
    the global target have no auxiliary nets; theirs are probes, which learn beside the net and send no gradient into
    it. The target is the global one unless the legend says otherwise. Lines show the mean over seeds, bands the range.
    Auxiliary nets and probes have the paper's size at every scale.
  build: unlocked.papers.forward_gradient.items.paper_figures.losses_by_block
  panels: { over_epochs: [block_test_loss/0, probe_test_loss/0] }
  experiments:
    - &probed_16 { <<: *blocks_16, model.auxiliary_width: 1, target: global, guess: global, probes: cnn }
    - { <<: *blocks_16, model.auxiliary_width: 1, target: local, guess: local, auxiliary: cnn }
    - { <<: *blocks_16, model.auxiliary_width: 1, target: global, guess: local, auxiliary: cnn, space: [activity, weight] }
    - { <<: *probed_16, guess: random, distribution: gaussian, space: [activity, weight] }
    - { <<: *blocks_16, model.auxiliary_width: 1, target: local, guess: random, distribution: gaussian, auxiliary: cnn, space: [activity, weight] }
figure_8:
  kind: figure
  over_time: true
  label: Figure 8
  title: local guesses in the activities, 16 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target, for each kind of auxiliary net. Odd rows: local loss of the block on training batches and on the
    test set. Even rows: cosine between the local guess and the global target, mean over samples.
    Published curves are smoothed, and so are ours where they lie on them; elsewhere our cosines are of fixed batches.
    Lines show the mean over seeds, bands the range.
    Auxiliary nets shrink with the net's width, unless the scale gives them their own.
  build: unlocked.papers.forward_gradient.items.paper_figures.local_guesses
  panels: { over_epochs: [block_train_loss/0, block_test_loss/0, cosine/0, cosine/14] }
  experiments:
    - { <<: *blocks_16, target: global, guess: local, auxiliary: [cnn, mlp, linear], space: activity }
figure_9:
  kind: figure
  over_time: true
  label: Figure 9
  title: local guesses in the weights, 16 blocks
  paper_setting: CIFAR-10, ResNet-18, 100 epochs
  caption: >
    Global target, for each kind of auxiliary net. Odd rows: local loss of the block on training batches and on the
    test set. Even rows: cosine between the local guess and the global target, mean over the block's parameter tensors.
    Published curves are smoothed, and so are ours where they lie on them; elsewhere our cosines are of fixed batches.
    Lines show the mean over seeds, bands the range.
    Auxiliary nets shrink with the net's width, unless the scale gives them their own.
  build: unlocked.papers.forward_gradient.items.paper_figures.local_guesses
  panels: { over_epochs: [block_train_loss/0, block_test_loss/0, cosine/0, cosine/14] }
  experiments:
    - { <<: *blocks_16, target: global, guess: local, auxiliary: [cnn, mlp, linear], space: weight, measure.tensors: true }

# Beyond the paper
agreement:
  kind: figure
  title: agreement with the published accuracies
  caption: >
    Our test accuracy against the published one, with a point for each cell of the paper's tables that this scale runs,
    and a panel for each of the paper's data sets; its vertical axis names ours if it differs. Bars are standard
    deviations, crosses cells that diverged, and ρ is Spearman's rank correlation. Last panel: of two cells of one table
    and data set that the paper prints further apart than the sum of their deviations (where it prints none: the median
    one), the share that our means put in the same order. Dashed: chance.
  build: unlocked.papers.forward_gradient.items.paper_figures.agreement
  panels: { final: [test_accuracy] }
  cells_of: [table_2, table_3, table_4, table_5, table_6, table_7, table_8, table_9, table_10, table_11, table_12]
taxonomy:
  kind: table
  title: methods by target, guess and space
  caption: >
    Each cell is one method; published methods are named. Cells with "the paper's" are the combinations that "Can
    Forward Gradient Match Backpropagation?" studies.
  build: unlocked.papers.forward_gradient.items.tables.taxonomy
accuracy_8_blocks:
  kind: table
  title: accuracy with ResNet-18 in 8 blocks
  caption: >
    Test accuracy at the end of training (in brackets: training accuracy since the previous evaluation), by target,
    guess, space and auxiliary net. Unless the row says otherwise, guesses in the weights have one coefficient per
    parameter tensor and batch, guesses in the activities one per block and sample.
  build: unlocked.papers.forward_gradient.items.tables.accuracy
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: { target: global, guess: [global, frozen] }
    - grid: { target: local, guess: local, auxiliary: "${scale.forward_gradient.auxiliaries}" }
    - grid: { target: global, guess: random, space: [weight, activity] }
    - grid:
        target: global
        guess: [ntk, fixed_ntk, local]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliaries}"
    - grid:
        target: local
        guess: [random, ntk, fixed_ntk]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliaries}"
    - grid: { target: global, guess: random, space: weight, averaged: false }
    - grid:
        target: global
        guess: local
        space: weight
        averaged: false
        auxiliary: "${scale.forward_gradient.auxiliary}"
learning_rate:
  kind: figure
  title: test accuracy against the learning rate
  caption: >
    Test accuracy of ResNet-18 in 8 blocks at the end of training, against the learning rate. Dashed (if there are such
    runs): the local target with a guess other than the local one; dotted: guesses in the weights with one coefficient
    per sample. Auxiliary nets: ${scale.forward_gradient.auxiliary}. Points show the mean over seeds, bars the standard
    deviation.
  build: unlocked.papers.forward_gradient.items.figures.learning_rate
  pilot: ["*"]
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: &rates
        optim.lr: "${scale.forward_gradient.learning_rates}"
        seed: "${scale.seeds[0]}"
        target: global
        guess: [global, frozen]
    - grid: { <<: *rates, target: local, guess: local, auxiliary: "${scale.forward_gradient.auxiliary}" }
    - grid: { <<: *rates, guess: random, space: [weight, activity] }
    - grid: { <<: *rates, guess: random, space: weight, averaged: false }
    - grid:
        <<: *rates
        guess: [ntk, fixed_ntk, local]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliary}"
    - grid:
        <<: *rates
        guess: local
        space: weight
        averaged: false
        auxiliary: "${scale.forward_gradient.auxiliary}"
    - grid:
        <<: *rates
        target: local
        guess: [random, ntk, fixed_ntk]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliary}"
accuracy_16_blocks:
  kind: table
  title: accuracy with 16 blocks
  caption: >
    As with 8 blocks, but with one block per convolution and without skip connections. Test accuracy at the end of
    training (in brackets: training accuracy since the previous evaluation).
  build: unlocked.papers.forward_gradient.items.tables.accuracy
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: { model.name: resnet18_16, target: global, guess: [global, frozen] }
    - grid:
        model.name: resnet18_16
        target: local
        guess: local
        auxiliary: "${scale.forward_gradient.auxiliaries}"
    - grid: { model.name: resnet18_16, target: global, guess: random, space: [weight, activity] }
    - grid:
        model.name: resnet18_16
        target: global
        guess: [ntk, fixed_ntk, local]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliaries}"
    - grid:
        model.name: resnet18_16
        target: local
        guess: [random, ntk, fixed_ntk]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliaries}"
accuracy_imagenet32:
  kind: table
  title: accuracy in the larger setting
  caption: >
    Test accuracy of ResNet-18 in 8 blocks at the end of training (in brackets: training accuracy since the previous
    evaluation).
  build: unlocked.papers.forward_gradient.items.tables.accuracy
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: &large
        data.name: "${scale.forward_gradient.large.data}"
        model.width: "${scale.forward_gradient.large.width}"
        target: global
        guess: [global, frozen]
    - grid: { <<: *large, target: local, guess: local, auxiliary: "${scale.forward_gradient.large.auxiliaries}" }
    - grid: { <<: *large, guess: random, space: [weight, activity] }
    - grid:
        <<: *large
        guess: "${scale.forward_gradient.large.guesses}"
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.large.auxiliaries}"
noise:
  kind: table
  title: accuracy by distribution of random guesses
  caption: >
    Test accuracy at the end of training (in brackets: training accuracy since the previous evaluation) with Gaussian
    and with Rademacher (plus or minus one) guesses, in both spaces and for both targets. Auxiliary nets of the local
    target: ${scale.forward_gradient.auxiliary}.
  build: unlocked.papers.forward_gradient.items.tables.noise
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: { target: global, guess: frozen }
    - grid: &noise { target: global, guess: random, space: [weight, activity], distribution: [gaussian, rademacher] }
    - grid: { <<: *noise, target: local, auxiliary: "${scale.forward_gradient.auxiliary}" }
aligned_auxiliary:
  kind: table
  title: two blocks with an aligned auxiliary net
  caption: >
    Does a deeper, aligned auxiliary net close the gap to backpropagation? ResNet-18 is cut into two blocks. The
    auxiliary net of the first is either a copy of the second block and the classifier, with weights of its own, or a
    small net. Test accuracy at the end of training, training accuracy since the previous evaluation, and cosine between
    target and guess in block 1 at the end.
  build: unlocked.papers.forward_gradient.items.tables.aligned_auxiliary
  panels: { final: [test_accuracy, train_accuracy], over_epochs: [cosine/0] }
  needs:
    - grid: { model.name: resnet18_2, target: global, guess: [global, frozen] }
    - grid:
        model.name: resnet18_2
        target: local
        guess: local
        auxiliary: [copy, "${scale.forward_gradient.auxiliary}"]
    - grid:
        model.name: resnet18_2
        target: global
        guess: [local, fixed_ntk]
        space: [weight, activity]
        auxiliary: [copy, "${scale.forward_gradient.auxiliary}"]
auxiliary_cost:
  kind: table
  title: size and cost of the auxiliary nets
  caption: >
    Trainable parameters and multiply-adds (forward pass of one sample) of all auxiliary nets of a kind together, and
    their share of those of the net itself (blocks and classifier). The net in two blocks has one auxiliary net.
  build: unlocked.papers.forward_gradient.items.tables.auxiliary_cost
  panels: { final: [parameters/cnn/0, parameters/mlp/0, parameters/linear/0] }
  needs:
    - grid:
        study: auxiliary_cost
        model.name: [resnet18_8, resnet18_16, resnet18_2]
        seed: "${scale.seeds[0]}"
hyperparameters:
  kind: table
  title: hyperparameters by data set and architecture
  caption: >
    Settings of backpropagation for each data set and net, read from the records of its runs. The other methods differ
    only in the learning rate.
  build: unlocked.papers.forward_gradient.items.tables.hyperparameters
  panels: { over_epochs: [train_loss] }
  needs:
    - grid: { model.name: [resnet18_8, resnet18_16, resnet18_2], target: global, guess: global }
    - grid: { <<: *large, guess: global }
alignment:
  kind: figure
  title: alignment of target and guess
  caption: >
    Cosine between the global target and the guess during training, for every block but the last, on fixed batches
    (activities: mean over samples; weights: all tensors of a block concatenated). Auxiliary nets:
    ${scale.forward_gradient.auxiliary}. Lines show the mean over seeds.
  build: unlocked.papers.forward_gradient.items.figures.alignment
  panels: { over_epochs: [cosine/0, cosine/3, cosine/6] }
  needs:
    - grid: &heads
        target: global
        guess: [local, ntk, fixed_ntk]
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliary}"
    - grid: &random { target: global, guess: random, space: [weight, activity] }
alignment_same_weights:
  kind: figure
  title: alignment of all guesses at the same weights
  caption: >
    Cosine between the global target and every guess, for every block but the last, on one batch. All guesses are made
    at the same weights: those at the end of a training with the local guess (solid), and its initial ones (dotted), at
    which the local and the fixed NTK guess are the same. Weights: one coefficient per tensor, all tensors of a block
    concatenated; activities: mean over samples. Lines show the mean over seeds, bands the range. Auxiliary nets:
    ${scale.forward_gradient.auxiliary}.
  build: unlocked.papers.forward_gradient.items.figures.alignment_same_weights
  panels: { final: [alignment/local/weight/0, alignment/ntk/weight/0, alignment/random/weight/0] }
  needs:
    - grid:
        study: estimator_error
        tangents: "${scale.forward_gradient.tangents}"
        auxiliary: "${scale.forward_gradient.auxiliary}"
learning_curves:
  kind: figure
  over_time: true
  view: [test_accuracy, train_loss, test_loss, cosine/0, cosine/6]
  title: learning curves
  caption: >
    Loss and accuracy on training batches (mean since the previous evaluation) and on the test set, for every guess with
    the global target. Backpropagation and local learning have the same curves in both rows. Auxiliary nets:
    ${scale.forward_gradient.auxiliary}. Lines show the mean over seeds, bands the range.
  build: unlocked.papers.forward_gradient.items.figures.learning_curves
  panels: { over_epochs: [train_loss, train_accuracy, test_loss, test_accuracy] }
  needs:
    - grid: { target: global, guess: global }
    - grid: { target: local, guess: local, auxiliary: "${scale.forward_gradient.auxiliary}" }
    - grid: *heads
    - grid: *random
norms:
  kind: figure
  title: coefficients and norms by block
  caption: >
    Global target, at the end of training. Left: coefficient c by which the guess is multiplied; middle: norm of the
    guess divided by that of the target; right: norm of the estimated gradient divided by that of the true one. Points
    are medians over samples or tensors (right: one value per block), bars reach from the 10 % to the 90 % quantile; all
    are means over seeds. Auxiliary nets: ${scale.forward_gradient.auxiliary}.
  build: unlocked.papers.forward_gradient.items.figures.norms
  panels: { over_epochs: [coefficient_q50/0, norm_ratio_q50/0, estimate_norm_ratio/0] }
  needs:
    - grid: *heads
    - grid: *random
width:
  kind: figure
  title: accuracy against width
  caption: >
    Test accuracy at the end of training against the width (factor on the net's channels), with the global target. Lines
    show the mean over seeds, bars the range. Auxiliary nets: ${scale.forward_gradient.auxiliary}.
  build: unlocked.papers.forward_gradient.items.figures.width
  panels: { final: [test_accuracy] }
  needs:
    - grid: { model.width: "${scale.forward_gradient.widths}", target: global, guess: global }
    - grid:
        model.width: "${scale.forward_gradient.widths}"
        target: global
        guess: local
        space: [weight, activity]
        auxiliary: "${scale.forward_gradient.auxiliary}"
    - grid: { <<: *random, model.width: "${scale.forward_gradient.widths}" }
auxiliary_width:
  kind: table
  title: accuracy against the size of the auxiliary nets
  caption: >
    Test accuracy of ResNet-18 in 8 blocks at the end of training (in brackets: training accuracy since the previous
    evaluation), with cnn auxiliary nets of the paper's 32 hidden channels, and with an eighth of them.
  build: unlocked.papers.forward_gradient.items.tables.auxiliary_width
  panels: { final: [test_accuracy, train_accuracy] }
  needs:
    - grid: { target: global, guess: global }
    - grid: &sizes { model.auxiliary_width: [0.125, 1], auxiliary: cnn, target: local, guess: local }
    - grid: { <<: *sizes, target: global, space: [weight, activity] }
estimator_error:
  kind: figure
  title: error of gradient estimates
  caption: >
    Estimates with the global target compared with the true gradient, on one batch after a training with the local
    guess. (a) Cosine against the number of random guesses that are averaged, mean over blocks; horizontal lines: one
    local guess. (b) Absolute cosine of one random guess against its dimension, with a point for each block and width.
    (c) Relative error of one local and of one random guess, by block. For random guesses, this is the root mean
    square, in closed form in the weights and over 64 guesses in the activities. Dotted in (a) and (b): the cosine 1/√(1
    + e²/m) that this error e gives if m guesses are averaged. Rare large errors dominate e, so that most cosines are
    larger. Guesses in the weights have one coefficient per
    tensor, those in the activities and in "weights, per sample" one per sample. Means over seeds. Auxiliary nets:
    ${scale.forward_gradient.auxiliary}.
  build: unlocked.papers.forward_gradient.items.figures.estimator_error
  panels:
    final:
      - relative_error/local/activity/0
      - expected_error/random/activity/0
      - relative_error/local/weight/0
      - expected_error/random/weight/0
  needs:
    - grid:
        study: estimator_error
        model.width: "${scale.forward_gradient.widths}"
        tangents: "${scale.forward_gradient.tangents}"
        auxiliary: "${scale.forward_gradient.auxiliary}"
forward_mode_cost:
  kind: figure
  title: time and memory of forward mode
  caption: >
    Cost of one Jacobian-vector product from the input of a block to the loss, with its direction at the block's output,
    compared with the forward pass and with backpropagation to the weights of this and all later blocks. Time: fastest
    of three calls on the machine that ran this, relative to the forward pass from block 1. Memory: peak of the tensors
    created, without weights and images, relative to backpropagation from block 1; also for exact per-sample
    coefficients, which take several products at a time.
  build: unlocked.papers.forward_gradient.items.figures.forward_mode_cost
  panels:
    final: [seconds/forward/0, seconds/jvp/0, seconds/backpropagation/0, bytes/jvp/0, bytes/backpropagation/0]
  needs:
    - grid: { study: forward_mode_cost, model.width: "${scale.forward_gradient.cost_width}" }
batchnorm_coupling:
  kind: figure
  title: per-sample coefficients from one forward-mode pass
  caption: >
    Per-sample coefficients from a single Jacobian-vector product of the vector of losses: relative error against the
    exact ones, for random guesses at the output of every block but the last, on untrained nets in double precision.
    With batch statistics, samples interact and a single pass is wrong, but its sum over the batch is still exact.
    Points show the mean over seeds.
  build: unlocked.papers.forward_gradient.items.figures.batchnorm_coupling
  panels:
    final:
      - per_sample_error/batch_statistics/0
      - per_sample_error/running_statistics/0
      - per_sample_error/group_norm/0
  needs:
    - grid: { study: batchnorm_coupling }
