# Scale models of both papers, small enough for two cores. The runs in the column `seeds` are shipped.
# docs/differences.md says why a run has its settings.
about: CIFAR-10, ResNet-18 with BatchNorm and an eighth of the width
about_paper:
  forward_gradient: CIFAR-10, ResNet-18 with an eighth of the width and auxiliary nets of the paper's size, 10 epochs
notes:
  acid_table_6: Ours are of a far shorter training, so only the ratios below the table can be compared with the paper's.
  acid_gap_to_allreduce: Two epochs, with a seed that no verdict uses.
  acid_learning_rate: >
    Thinned: only the net with BatchNorm. The largest and the smallest rate have one seed and only one communication
    per gradient, and the smallest has no all-reduce.
  acid_released_code: "Thinned: one seed."
  forward_gradient_learning_rate: >
    Auxiliary nets with 4 hidden channels. Thinned: one seed, and of the guesses only random and local.
