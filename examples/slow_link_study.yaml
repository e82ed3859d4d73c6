# A study of a rule that saves bytes: `unlocked study slow_link_study.yaml`. See docs/studies.md.
plugins: [my_share.py]
like: acid_table_4 method=acid graph=ring workers=16
scale: quick
settings:
  workers: 8
  data.partition: dirichlet # workers have different digits, so they need each other
  clock.bandwidth: 100000 # bytes per second; the weights have 36 kB
  optim.epochs: 20
  evaluation.points: 40
methods:
  A²CiD²: {}
  A²CiD² less often: { tune: { rate: [0.01, 0.03, 0.1] } } # the simplest way to save bytes
  all-reduce: { method: allreduce }
  share of the weights (ours): { method: share, tune: { options.share: [0.03, 0.1, 0.3] } }
tune: { optim.lr: [0.1, 0.3, 1] }
measures: [bytes_to_target, time_to_target, test_accuracy]
target: { test_accuracy: 90 }
curves: { test_accuracy: [bytes, time] }
seeds: [0, 1, 2]
tuning_seeds: [100, 101]
