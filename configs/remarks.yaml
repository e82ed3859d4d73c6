# Remarks on shipped trainings, which captions, reports and W&B show with their results. A training is named by its run
# and its recorded seconds. With `is_timed: false`, these are shown nowhere, and no estimate uses them.
headlines:
  text: &h200 with the compiled step on an H200, by Python 3.12 with rewritten syntax and torch 2.11, and no weights were kept
  is_timed: false # they waited for their turn on the card
  trainings:
    acid-ring-n64-r1-released-mean_of_independent-availability-gamma-clip1-fixed-turns-s0-cd02c3bf: 312.792
    allreduce-n64-gamma-clip1-s0-03fe6011: 1295.881
    backpropagation-b8-s0-7d40464e: 1266.603
    baseline-ring-n64-r1-mean_of_independent-availability-gamma-clip1-fixed-turns-s0-29b797bb: 556.557
    global-local-weight-cnn-b8-s0-8eb2fee0: 984.999
ring_of_64:
  text: *h200
  is_timed: true
  trainings:
    allreduce-n64-gamma-clip1-s0-247d955b: 442.132
    baseline-ring-n64-r2-mean_of_independent-availability-gamma-clip1-fixed-turns-s0-d7d1ba2e: 264.521
