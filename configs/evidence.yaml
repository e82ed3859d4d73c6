# The setups that can judge a claim, the nearest to the papers' first: by data set, then by recipe (length, batch, learning
# rate, the authors' gossip), then by size. A claim's verdict is that of the first setup that has three seeds of all the
# runs that decide it, whatever they show. Scales that are not listed come last.
# A setup is a scale with its table of verdicts, or the runs of one `item`, which judge the `claims` named with it.
setups:
  - scale: paper
  - { scale: paper, item: acid_small_images, claims: [A2, A7], note: chosen after a first look }
  - scale: gpu
  - { scale: photographs, item: acid_stored_gradients, claims: [A2, A7] }
  - scale: photographs
  - scale: reduced
# The tables and figures of claims that need no training. Other claims are linked to those that show their runs.
computed:
  A5: [acid_table_3]
  A6: [acid_table_1]
  A13: [acid_figure_7]
  A14: [acid_table_2]
