# The learning rates of the scale `reduced`, and the mean test accuracy at each rate that was tried. Run ids depend on
# them, so do not edit them. docs/studies.md says how they were chosen.
acid:
  mlp_plain_dirichlet/ring_2:
    lr: 0.03
    settled: true
    grid:
      0.01: 79.83
      0.03: 82.15
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_dirichlet/ring:
    lr: 0.03
    settled: true
    grid:
      0.01: 79.6
      0.03: 81.63
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_dirichlet/weaker:
    lr: 0.03
    settled: true
    grid:
      0.01: 79.65
      0.03: 80.43
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_dirichlet/weaker_16:
    lr: 0.03
    settled: true
    grid:
      0.01: 79.73
      0.03: 81.47
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_dirichlet/weaker_64:
    lr: 0.03
    settled: true
    grid:
      0.01: 79.65
      0.03: 81.64
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_dirichlet/acid:
    lr: 0.01
    settled: true
    grid:
      0.0033: 75.95
      0.01: 79.5
      0.03: diverged
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/ring_2:
    lr: 0.03
    settled: true
    grid:
      0.01: 77.82
      0.03: 79.5
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/ring:
    lr: 0.03
    settled: true
    grid:
      0.01: 76.38
      0.03: 77.33
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/weaker:
    lr: 0.01
    settled: true
    grid:
      0.0033: 74.52
      0.01: 77.89
      0.03: diverged
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/weaker_16:
    lr: 0.01
    settled: true
    grid:
      0.0033: 74.22
      0.01: 77.66
      0.03: 77.25
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/weaker_64:
    lr: 0.03
    settled: true
    grid:
      0.01: 76.98
      0.03: 77.57
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain_label_sorted/acid:
    lr: 0.01
    settled: true
    grid:
      0.0033: 75.04
      0.01: 77.62
      0.03: diverged
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/ring_2:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.44
      0.03: 84.23
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/ring:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.29
      0.03: 83.94
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/weaker:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.22
      0.03: 83.78
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/weaker_16:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.26
      0.03: 83.85
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/weaker_64:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.28
      0.03: 83.87
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_plain/acid:
    lr: 0.03
    settled: true
    grid:
      0.01: 81.16
      0.03: 83.62
      0.1: diverged
      0.3: diverged
      1.0: diverged
  mlp_dirichlet/allreduce:
    lr: 0.03
    settled: true
    grid:
      0.001: 81.66
      0.003: 84.84
      0.01: 87.22
      0.03: 87.44
      0.1: diverged
  mlp_dirichlet/complete:
    lr: 0.01
    settled: true
    grid:
      0.001: 79.88
      0.003: 82.67
      0.01: 83.85
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/ring_2:
    lr: 0.01
    settled: true
    grid:
      0.001: 79.72
      0.003: 82.51
      0.01: 83.18
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/ring:
    lr: 0.01
    settled: true
    grid:
      0.001: 79.31
      0.003: 82.08
      0.01: 82.32
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/weaker:
    lr: 0.003
    settled: true
    grid:
      0.001: 78.73
      0.003: 80.68
      0.01: 77.27
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/weaker_16:
    lr: 0.003
    settled: true
    grid:
      0.001: 79.09
      0.003: 81.41
      0.01: 81.19
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/weaker_64:
    lr: 0.003
    settled: true
    grid:
      0.001: 79.2
      0.003: 81.86
      0.01: 81.77
      0.03: diverged
      0.1: diverged
  mlp_dirichlet/acid:
    lr: 0.003
    settled: true
    grid:
      0.001: 78.23
      0.003: 79.59
      0.01: diverged
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/ring_2:
    lr: 0.003
    settled: true
    grid:
      0.001: 78.03
      0.003: 80.17
      0.01: 74.49
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/ring:
    lr: 0.003
    settled: true
    grid:
      0.001: 76.95
      0.003: 78.72
      0.01: diverged
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/weaker:
    lr: 0.001
    settled: true
    grid:
      0.00033: 74.49
      0.001: 77.0
      0.003: 76.77
      0.01: 66.14
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/weaker_16:
    lr: 0.003
    settled: true
    grid:
      0.001: 77.29
      0.003: 78.15
      0.01: 67.53
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/weaker_64:
    lr: 0.003
    settled: true
    grid:
      0.001: 77.19
      0.003: 78.75
      0.01: 56.73
      0.03: diverged
      0.1: diverged
  mlp_label_sorted/acid:
    lr: 0.001
    settled: true
    grid:
      0.00033: 74.33
      0.001: 76.23
      0.003: 74.8
      0.01: diverged
      0.03: diverged
      0.1: diverged
  mlp/allreduce:
    lr: 0.03
    settled: true
    grid:
      0.001: 81.77
      0.003: 85.04
      0.01: 87.42
      0.03: 87.49
      0.1: diverged
  mlp/complete:
    lr: 0.03
    settled: true
    grid:
      0.001: 81.72
      0.003: 84.81
      0.01: 86.5
      0.03: 86.54
      0.1: diverged
  mlp/ring_2:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.7
      0.003: 84.82
      0.01: 86.49
      0.03: 85.97
      0.1: diverged
  mlp/ring:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.7
      0.003: 84.63
      0.01: 86.11
      0.03: 84.53
      0.1: diverged
  mlp/weaker:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.68
      0.003: 84.61
      0.01: 86.08
      0.03: 85.03
      0.1: diverged
  mlp/weaker_16:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.72
      0.003: 84.67
      0.01: 86.26
      0.03: 85.32
      0.1: diverged
  mlp/weaker_64:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.72
      0.003: 84.67
      0.01: 86.17
      0.03: 85.17
      0.1: diverged
  mlp/acid:
    lr: 0.01
    settled: true
    grid:
      0.001: 81.7
      0.003: 84.5
      0.01: 85.85
      0.03: diverged
      0.1: diverged
  conv_clipped/allreduce:
    lr: 0.03
    settled: true
    grid:
      0.001: 59.92
      0.003: 69.08
      0.01: 75.3
      0.03: 77.6
      0.1: 72.93
  conv_clipped/ring_2:
    lr: 0.03
    settled: true
    grid:
      0.001: 55.11
      0.003: 66.44
      0.01: 73.2
      0.03: 74.38
      0.1: 72.32
  conv_clipped/ring:
    lr: 0.03
    settled: true
    grid:
      0.001: 54.75
      0.003: 66.04
      0.01: 72.27
      0.03: 72.96
      0.1: 71.08
  conv_clipped/acid:
    lr: 0.03
    settled: true
    grid:
      0.001: 54.26
      0.003: 65.59
      0.01: 70.67
      0.03: 71.11
      0.1: 69.86
  conv/allreduce:
    lr: 0.01
    settled: true
    grid:
      0.001: 60.34
      0.003: 70.87
      0.01: 74.17
      0.03: 65.42
      0.1: 38.93
  conv/ring_2:
    lr: 0.01
    settled: true
    grid:
      0.001: 59.31
      0.003: 69.93
      0.01: 72.85
      0.03: 72.31
      0.1: 67.41
  conv/ring:
    lr: 0.01
    settled: true
    grid:
      0.001: 58.8
      0.003: 69.28
      0.01: 71.36
      0.03: 70.2
      0.1: 60.89
  conv/acid:
    lr: 0.01
    settled: true
    grid:
      0.001: 57.54
      0.003: 67.54
      0.01: 69.77
      0.03: 68.93
      0.1: 54.77
  batch_norm/allreduce:
    lr: 0.1
    settled: true
    grid:
      0.001: 67.05
      0.003: 76.49
      0.01: 82.07
      0.03: 84.19
      0.1: 86.0
      0.33: 81.73
  batch_norm/ring_2:
    lr: 0.01
    settled: true
    grid:
      0.001: 67.03
      0.003: 73.93
      0.01: 76.45
      0.03: 76.19
      0.1: 74.99
  batch_norm/ring:
    lr: 0.01
    settled: true
    grid:
      0.001: 65.52
      0.003: 72.93
      0.01: 75.41
      0.03: 72.29
      0.1: 63.87
  batch_norm/acid:
    lr: 0.01
    settled: true
    grid:
      0.001: 66.39
      0.003: 73.56
      0.01: 76.69
      0.03: 76.16
      0.1: 72.73
forward_gradient:
  blocks/backpropagation:
    lr: 0.015
    settled: true
    grid:
      0.005: 84.57
      0.015: 85.18
      0.05: 84.23
      0.15: 82.0
      0.5: 77.39
  blocks/frozen:
    lr: 0.015
    settled: true
    grid:
      0.005: 61.99
      0.015: 62.55
      0.05: 62.15
      0.15: 59.47
      0.5: 53.25
  blocks/local_learning:
    lr: 0.005
    settled: true
    grid:
      0.0017: 74.76
      0.005: 79.18
      0.015: 77.82
      0.05: 77.74
      0.15: 74.99
      0.5: 58.75
  blocks/local_activity:
    lr: 0.015
    settled: true
    grid:
      0.005: 75.3
      0.015: 78.48
      0.05: 75.36
      0.15: 71.29
      0.5: 67.3
  blocks/local_weight:
    lr: 0.015
    settled: true
    grid:
      0.005: 74.69
      0.015: 78.39
      0.05: 77.84
      0.15: 75.2
      0.5: 65.16
  blocks/ntk_activity:
    lr: 0.015
    settled: true
    grid:
      0.005: 68.97
      0.015: 69.44
      0.05: 66.69
      0.15: 65.81
      0.5: 33.92
  blocks/ntk_weight:
    lr: 0.015
    settled: true
    grid:
      0.005: 72.11
      0.015: 74.76
      0.05: 73.01
      0.15: 70.95
      0.5: 63.51
  blocks/random_activity:
    lr: 0.0017
    settled: true
    grid:
      0.00058: 68.7
      0.0017: 70.35
      0.005: 70.22
      0.015: 67.48
      0.05: 62.68
      0.15: 50.92
      0.5: 33.18
  blocks/random_weight:
    lr: 0.015
    settled: true
    grid:
      0.005: 73.48
      0.015: 73.95
      0.05: 70.72
      0.15: 68.73
      0.5: 61.68
