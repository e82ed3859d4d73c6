# A study of a guess: `unlocked study guess_study.yaml`. See docs/studies.md.
plugins: [my_guess.py]
like: forward_gradient_table_3 data.name=cifar10 guess=local auxiliary=linear space=activity
scale: quick
methods:
  local guess: {}
  backpropagation: { guess: global }
  sparse guess (ours): { guess: sparse }
tune: { optim.lr: [0.004, 0.02, 0.1] }
seeds: [0, 1, 2]
