# Tables and figures of A²CiD²: first the paper's, then ours. To add one, add an entry here and the function that
# `build` names.
# `label` is the paper's own number, and `paper_setting` what it trained; the values that it prints are in cells.csv.
# In a caption, `{gradients}` becomes a sentence on whether all runs compute as many.
# `experiments` lists a figure's curves in the paper's own settings. `cells_of` takes the cells and runs of other tables.
# An entry with `panels` shows trainings: the sheets in `configs/scales` say which.
# `panels` lists the metrics of these runs that the W&B report plots (`cosine/0`: of block 0), by kind: over_epochs,
# over_time (simulated; over_log_time: its logarithm), final (the last value). `view` lists those of a saved view.
figure_1:
  kind: figure
  over_time: true
  view: [consensus_distance, train_loss, test_accuracy, test_loss, learning_rate]
  label: Figure 1
  title: A²CiD² compared with doubling the communication rate
  paper_setting: ImageNet, ResNet-50, 90 epochs, 64 workers
  caption: >
    Training loss of the workers (mean over their mini-batches) on the ring, for the asynchronous baseline at one and at
    two communications per gradient and for A²CiD² at one. Lines show the mean over seeds, bands the range.
  build: unlocked.papers.acid.items.paper_figures.figure_1
  panels: { over_epochs: [train_loss, consensus_distance] }
  experiments:
    - &ring_of_64 { data.name: imagenet, method: baseline, graph: ring, rate: [1, 2], workers: 64 }
    - { <<: *ring_of_64, method: acid, rate: 1 }
figure_2:
  kind: figure
  label: Figure 2
  title: timelines of synchronous and asynchronous workers
  caption: >
    Left: after every gradient, all workers wait for the slowest one and then average (0.25 units of time). Right:
    workers compute without waiting, and pairs on the ring average at the ticks of Poisson clocks, in expectation one
    averaging per gradient and worker. Both panels use the same gradient durations (exponential with mean 1), drawn in
    the same way as for training runs; in this model, the averaging of a pair takes no time.
  build: unlocked.papers.acid.items.figures.figure_2
figure_3:
  kind: figure
  over_time: true
  label: Figure 3
  title: asynchronous training on the complete graph
  paper_setting: &cifar10 CIFAR-10, ResNet-18, 300 epochs
  caption: >
    Training loss of the workers for the asynchronous baseline on the complete graph: (a) for growing numbers of workers
    n, at one communication per gradient; (b) by communication rate, and with all-reduce. {gradients} Lines show the mean over seeds, bands the range. The published accuracy in (b) is
    from the paper's caption, read from a machine transcript (OCR) of the PDF.
  build: unlocked.papers.acid.items.paper_figures.figure_3
  panels: { over_epochs: [train_loss] }
  experiments:
    - &all_sizes { data.name: cifar10, method: baseline, graph: complete, rate: 1, workers: [4, 8, 16, 32, 64] }
    - { <<: *all_sizes, rate: 2, workers: 64 }
    - { data.name: cifar10, method: allreduce, workers: 64 }
figure_4:
  kind: figure
  over_time: true
  label: Figure 4
  title: training loss on the ring with and without A²CiD²
  paper_setting: *cifar10
  caption: >
    Training loss of the workers for growing numbers of workers n, at one communication per gradient. {gradients} Lines show the mean over seeds.
  build: unlocked.papers.acid.items.paper_figures.figure_4
  panels: { over_epochs: [train_loss] }
  experiments:
    - { <<: *all_sizes, method: [baseline, acid], graph: ring }
figure_5:
  kind: figure
  over_time: true
  label: Figure 5
  title: training loss and consensus distance on the ring in the larger setting
  paper_setting: &imagenet ImageNet, ResNet-50, 90 epochs
  caption: >
    (a) Training loss of the workers with A²CiD² for growing numbers of workers n, at one communication per gradient.
    (b) Consensus distance of A²CiD², and of the asynchronous baseline at one and at two communications per gradient.
    Lines show the mean over seeds, bands the range.
  build: unlocked.papers.acid.items.paper_figures.figure_5
  panels: { over_epochs: [train_loss, consensus_distance] }
  experiments:
    - *ring_of_64
    - { <<: *ring_of_64, method: acid, rate: 1, workers: [16, 32, 64] }
figure_6:
  kind: figure
  label: Figure 6
  title: the complete graph, the exponential graph and the ring
  caption: >
    Graphs of 16 workers at one communication per gradient. χ₁ is the inverse algebraic connectivity, χ₂ half the
    largest effective resistance of an edge. The published values are read from a machine transcript (OCR) of the PDF.
  build: unlocked.papers.acid.items.paper_figures.figure_6
figure_7:
  kind: figure
  label: Figure 7
  title: averagings of each pair of workers
  caption: >
    Simulated, where the paper counts on its cluster: 32 workers with 2000 gradients each of nearly equal duration
    (coefficient of variation 0.1), one communication per gradient, paired first come, first served. Colours show the
    number of averagings of each pair, divided by the number expected from the graph's communication rates (white: as
    expected; grey: no edge). The χ² test compares the counts with these rates: p is the probability of a deviation at
    least as large by chance; χ² divided by its degrees of freedom is 1 for independent draws, and smaller if
    pairing is more regular.
  build: unlocked.papers.acid.items.figures.figure_7
table_1:
  kind: table
  label: Table 1
  title: convergence rates
  caption: >
    The paper's theorems and those that it cites, not derived here: order of the number of steps to accuracy ε, without
    logarithmic factors. n: workers; σ²: gradient noise; ξ²: heterogeneity of the workers' data; L: smoothness; μ: strong
    convexity; χ₁, χ₂: constants of the graph.
  build: unlocked.papers.acid.items.paper_tables.table_1
table_2:
  kind: table
  label: Table 2
  title: communications at which the graph no longer slows convergence
  caption: >
    Communications of all n workers per unit of time. Accelerated synchronous methods need |E|/√(1 − θ), A²CiD² needs
    √(χ₁χ₂) Tr(L)/2. E are the graph's edges, W is its gossip matrix (here with Metropolis weights), θ the second largest
    absolute eigenvalue of W, and χ₁ and χ₂ are the constants of L = I − W.
  build: unlocked.papers.acid.items.paper_tables.table_2
table_3:
  kind: table
  label: Table 3
  title: training time of asynchronous workers and of all-reduce
  caption: >
    Not the paper's setting: our minutes are computed from a time model, without training; the paper's are measured on
    A100 GPUs. Both are for 300 epochs of CIFAR-10 with ResNet-18, in batches of 128 per worker. Asynchronous workers
    never wait. With all-reduce, every step waits for the slowest worker, and the all-reduce overlaps with its
    backward pass, as in DistributedDataParallel.
  build: unlocked.papers.acid.items.paper_tables.table_3
table_4:
  kind: table
  label: Table 4
  title: test accuracy by method, graph and number of workers
  paper_setting: *cifar10
  caption: >
    Accuracy of the average of all workers. One communication per gradient. {gradients}
  build: unlocked.papers.acid.items.paper_tables.table_4
  panels: { final: [test_accuracy] }
table_5:
  kind: table
  label: Table 5
  title: test accuracy in the larger setting
  paper_setting: *imagenet
  caption: >
    Accuracy of the average of all workers, at one and two communications per gradient (com/∇). Gossip is on the ring
    unless the row names a graph. {gradients}
  build: unlocked.papers.acid.items.paper_tables.table_5
  panels: { final: [test_accuracy] }
table_6:
  kind: table
  label: Table 6
  title: run statistics on the exponential graph
  paper_setting: *imagenet
  caption: >
    Training time, and gradients of the slowest and of the fastest worker, at one communication per gradient. Our
    minutes are simulated; the paper's are measured on A100 GPUs, and its values have two significant digits.
  build: unlocked.papers.acid.items.paper_tables.table_6
  panels: { final: [virtual_seconds] }
# The following go beyond the paper.
agreement:
  kind: figure
  title: agreement with the published accuracies
  caption: >
    Our test accuracy against the published one, with a point for each cell of the paper's tables that this scale runs,
    and a panel for each of the paper's data sets; its vertical axis names ours if it differs. Bars are standard
    deviations, crosses cells that diverged, and ρ is Spearman's rank correlation. Last panel: of two cells of one table
    and data set that the paper prints further apart than the sum of their deviations (where it prints none: the median
    one), the share that our means put in the same order. Dashed: chance.
  build: unlocked.papers.acid.items.paper_figures.agreement
  panels: { final: [test_accuracy] }
  cells_of: [table_4, table_5]
ring_of_64:
  kind: figure
  over_time: true
  title: the ring of 64 and all-reduce over the training
  paper_setting: *cifar10
  caption: >
    Training loss of the workers (mean over their mini-batches) and test accuracy of their average, whose last value is
    in the legend. Lines show the mean over seeds, bands the range. Published in Table 4: all-reduce 92.8 ± 0.2,
    async. baseline 91.90 ± 0.10, A²CiD² 93.08 ± 0.20. {gradients}
  build: unlocked.papers.acid.items.figures.large_ring
  panels: { over_epochs: [train_loss, test_accuracy, consensus_distance] }
  experiments:
    - { data.name: cifar10, method: allreduce, workers: 64 }
    - { <<: *ring_of_64, data.name: cifar10 }
    - { <<: *ring_of_64, data.name: cifar10, method: acid, rate: 1 }
engines:
  kind: table
  title: the same training in simulation and with real processes
  caption: >
    Ring of 4 workers, one communication per gradient (Poisson).
    Virtual time: the simulator behind all figures, with gamma-distributed gradient durations (coefficient of
    variation 0.3) and workers paired first come, first served. Processes: one process per worker, which picks a random
    neighbour, on the machine that made this table; at `quick`, every gradient is stretched
    by a factor of 12 (by sleeping), because workers without a core of their own would compete. Columns with
    percentages show the share of gradients by the number of averagings since their worker's previous gradient.
    Consensus distance: mean over the training. Means over seeds.
  build: unlocked.papers.acid.items.tables.engines
  panels: { over_epochs: [consensus_distance, train_loss] }
learning_rate:
  kind: figure
  title: test accuracy against the learning rate
  caption: >
    Test accuracy of the average of all workers against the base learning rate of the large-batch schedule. Ring and one
    communication per gradient unless the legend says otherwise. c: factor on χ₁ in the constants of A²CiD² (1 in the
    paper). Points show the mean over seeds, bars the standard deviation; crosses: some of the runs diverged (below the
    axis: all). Accuracies more than 16 percentage points below the best are not shown.
  build: unlocked.papers.acid.items.comparisons.learning_rate
  panels: { final: [test_accuracy, worker_test_accuracy_mean] }
gap_to_allreduce:
  kind: table
  title: the gap to all-reduce against the communication rate
  caption: >
    The complete graph of 16 workers. The more often they average, the less their models differ; if these differences
    cause the gap to all-reduce, it closes as the rate grows. Where gradients are clipped, all-reduce clips their mean,
    and gossip that of each worker.
  build: unlocked.papers.acid.items.tables.gap_to_allreduce
  panels: { final: [test_accuracy, average_train_loss] }
released_code:
  kind: table
  title: behaviours of the released code
  caption: >
    A²CiD² on a ring of 16 workers, ResNet-18 with BatchNorm.
    The rows apply what the released code does differently from
    the paper's definition, one at a time and together: workers send x from before the mixing (released dynamics); every
    gradient is clipped to norm 1; all workers start from the mean of independent initialisations, which shrinks the
    weights; the average is tested with the BatchNorm statistics of worker 0. Consensus distance: mean over the
    training, relative to the first row with the same seed.
  build: unlocked.papers.acid.items.tables.released_code
  panels: { over_epochs: [consensus_distance], final: [test_accuracy, worker_test_accuracy_mean] }
