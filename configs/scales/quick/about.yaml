# For a first look: every cell and curve from a real training, in minutes on a laptop, without account or download.
# The same runs on digits stand for all of the papers' data sets. docs/differences.md says why a run has its settings.
about: scikit-learn digits (8x8), small multilayer perceptron, single workers tested on 60 images each
about_paper:
  forward_gradient: scikit-learn digits (8x8), ResNet-18 with an eighth of the width, 44 steps
judges_claims: false
job_minutes: 1
notes:
  acid_figure_1: >
    This scale has no second data set; so that the figure takes seconds, it shows the net of Table 4, not that of
    Table 5.
  acid_gap_to_allreduce: "Thinned: two communication rates."
  acid_learning_rate: "Thinned: the net with BatchNorm and the baseline at two communications per gradient are left out."
  forward_gradient_learning_rate: >
    Thinned: two rates, and only backpropagation, local learning, random guesses, and the local guess in the
    activities.
