# Tables and figures of forward gradients. The keys of an entry are explained in ../acid/items.yaml.
# The paper's own come first. A table shows its cells in cells.csv, a figure its `experiments`.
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
  view: [test_accuracy, train_loss, test_loss, cosine/0, cosine/6]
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
learning_rate:
  kind: figure
  title: test accuracy against the learning rate
  caption: >
    Test accuracy of ResNet-18 in 8 blocks at the end of training, against the learning rate. Dashed (if there are such
    runs): the local target with a guess other than the local one; dotted: guesses in the weights with one coefficient
    per sample. Points show the mean over seeds, bars the standard
    deviation.
  build: unlocked.papers.forward_gradient.items.figures.learning_rate
  panels: { final: [test_accuracy, train_accuracy] }
auxiliary_width:
  kind: table
  title: accuracy against the size of the auxiliary nets
  caption: >
    Test accuracy of ResNet-18 in 8 blocks at the end of training (in brackets: training accuracy since the previous
    evaluation), with cnn auxiliary nets of the paper's 32 hidden channels, and with an eighth of them.
  build: unlocked.papers.forward_gradient.items.tables.auxiliary_width
  panels: { final: [test_accuracy, train_accuracy] }
