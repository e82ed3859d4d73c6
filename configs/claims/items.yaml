# The items about the claims of both papers, which are in `configs/claims.yaml` and name the runs that these items read.
verdicts:
  kind: table
  title: claims and verdicts
  caption: >
    The papers' claims, followed by ours and another paper's. The effect is the mean over seeds with its 95 % interval
    (Student's t, paired: the same seed means the same initialisation, batches and events; ratios on their logarithms).
    A part is supported if the whole interval lies where the claim says, not supported if it lies wholly elsewhere. If it
    crosses the threshold and lies within the stated margin of it, there is no difference (two one-sided tests); otherwise
    it is inconclusive. Tests are one-sided at 2.5 %; where one of several parts can decide, Holm's correction stands on
    it. A run that diverged loses its seed's comparison, and signs are tested in place of means. Fewer than three seeds
    check the pipeline and decide nothing; not run: a record is missing. A claim is supported if all its parts are; a
    check concerns a formula. The last column applies the same statistic and threshold to the papers' own cells: the
    mean over pairs of cells, and how many pairs lie where the claim says. There a part is supported if the mean on each
    data set does, and mixed if only some do; figure only: the paper prints no numbers. The cells of A²CiD² were read
    from a machine transcript.
  build: unlocked.analysis.verdict_items.verdicts
effects:
  kind: figure
  title: effects and thresholds
  caption: >
    Of every claim that was measured the part that decided: mean over seeds and 95 % interval (Student's t, paired by
    seed). The papers' claims are above the line, the others below it in grey. Dashed: the threshold; shaded: the side on
    which the claim lies. An arrow: the interval goes on; no bar: there is no interval. In italics: the same effect in
    the paper's own cells, which are of larger trainings. The claims with their sources and conditions are in the table of verdicts.
  build: unlocked.analysis.verdict_items.effects
