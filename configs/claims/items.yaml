# The items about the claims of both papers, which are in `configs/claims.yaml`. They read the runs of the claims' cells.
verdicts:
  kind: table
  title: claims and verdicts
  caption: >
    The papers' claims, judged on this scale's runs of the cells and curves that each compares. The effect is the mean
    over pairs of runs with the same seed, with its 95 % interval; ratios are averaged on their logarithms. A part is
    supported if the whole interval lies where the claim says, not supported if it lies wholly elsewhere, and else
    inconclusive. With fewer than three independent groups of pairs it is not tested, unless it has the paper's own
    setting and deviations. The last column applies the same comparison to the papers' own cells: the mean, and how many
    pairs lie where the claim says. There a part is supported if the mean on each data set does, and mixed if only some
    do. The cells of A²CiD² were read from a machine transcript.
  build: unlocked.analysis.verdict_items.verdicts
effects:
  kind: figure
  title: effects and thresholds
  caption: >
    Each part of a claim that has runs at this scale: the mean effect and its 95 % interval. Dashed: the threshold;
    shaded: the side on which the claim lies. An arrow: the interval goes on; no bar: there is no interval. In italics:
    the effect in all of the paper's own cells. The claims with their sources are in the table of verdicts.
  build: unlocked.analysis.verdict_items.effects
