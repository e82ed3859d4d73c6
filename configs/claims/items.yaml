# The items about the claims of both papers, which are in `configs/claims.yaml`. They read the runs of the claims' cells.
verdicts:
  kind: table
  title: the parts of the claims, at this scale alone
  caption: >
    These are not the claims' verdicts, which the report takes from the runs that are nearest to the papers'. Here each
    part is judged on this scale's runs of the cells and curves that it compares. The effect is the mean over pairs of
    runs with the same seed, with its 95 % interval; ratios are averaged on their logarithms. A part is reproduced if
    the whole interval lies where the claim says, not reproduced if it lies wholly elsewhere, and else inconclusive.
    Fewer than three independent groups of pairs are too few runs, except at the paper's own setting, where the interval
    is then borrowed from the published deviations. A scale that only tests the workflow is not judged. The last column
    applies the same comparison to the papers' own cells: the mean, and in how many pairs it is as claimed. A part fails
    there on a data set whose mean is not. The cells of A²CiD² were read from a machine transcript.
  build: unlocked.analysis.verdict_items.verdicts
effects:
  kind: figure
  title: effects and thresholds, at this scale alone
  caption: >
    Each part of a claim that has runs at this scale: the mean effect and its 95 % interval. Dashed: the threshold;
    shaded: the side on which the claim lies. An arrow: the interval goes on; no bar: there is no interval. In italics:
    the effect in all of the paper's own cells. The report has the claims' verdicts, which other runs may decide.
  build: unlocked.analysis.verdict_items.effects
