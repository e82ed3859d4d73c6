# The papers' settings and numbers of runs. Needs GPUs, and ImageNet has to be downloaded first (docs/data.md).
# docs/differences.md says where the papers give a setting, and how we read what they leave open.
about: the papers' data sets and networks
about_paper:
  forward_gradient: the paper's data sets and networks
warnings:
  acid: Nobody has trained our runs on ImageNet. Watch one of them before you start many.
