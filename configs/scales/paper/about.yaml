# The papers' settings and numbers of runs. Needs GPUs, and ImageNet has to be downloaded first (docs/data.md).
# docs/differences.md says where the papers give a setting, and how we read what they leave open.
about: the papers' data sets and networks
about_paper:
  forward_gradient: the paper's data sets and networks
papers_rates: [acid, forward_gradient]
warnings:
  acid: >-
    Gossip with 64 workers at the paper's learning rate was tried only with small nets and images, where it learns slowly
    at first (docs/results.md). Watch one such run before you start many.
