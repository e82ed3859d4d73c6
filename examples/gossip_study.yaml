# A study of a gossip rule: `unlocked study gossip_study.yaml`. See docs/studies.md.
plugins: [my_momentum.py]
like: acid_table_4 method=acid graph=ring workers=16
scale: quick
settings: { optim.epochs: 10, evaluation.points: 20 }
methods:
  A²CiD²: {}
  all-reduce: { method: allreduce }
  quasi-global (ours): { method: quasi_global, optim.momentum: 0, tune: { options.beta: [0.5, 0.9] } }
vary: { workers: [8, 32] }
tune: { optim.lr: [0.1, 0.5, 2.5] }
measures: [test_accuracy, communications_to_target]
target: { test_accuracy: 90 }
curves: { test_accuracy: [communications, time] }
seeds: [0, 1, 2]
