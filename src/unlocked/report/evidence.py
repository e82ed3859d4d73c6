"""The table of evidence: one verdict for each claim, from all shipped and local runs.

README, manual, HTML page and W&B reports all show this table. A part of a claim is judged in every setup that has runs
of it. The paper's own setting decides if it has enough of them, and else a smaller setup does.
"""

import functools
import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked._utils import paths
from unlocked.analysis import claims
from unlocked.analysis.accuracy import NOT_JUDGED
from unlocked.items.frames import Frames
from unlocked.papers import PAPERS
from unlocked.planning.plan import CLAIMS, Claim, Item, Plan
from unlocked.planning.sheet import list_scale_names
from unlocked.report.accuracies import Coverage, Training, list_trainings, measure_coverage
from unlocked.report.labels import OWN_SETTING, Label, label_runs
from unlocked.report.ring_setups import RingSetup, list_ring_setups
from unlocked.report.sources import FIGURES, Sources

SHIPPED_SCALES = ("paper", "photographs")
VERDICTS = f"{CLAIMS}_verdicts"
SMALL_IMAGES = "the ring with small images"  # the figure that a claim names as `narrow`
NARROW_NETS = "narrow nets"
NO_TRAINING = "no training"


@dataclass(frozen=True)
class Comparison:
    """A part of a claim as one setup judges it, and where its runs are."""

    part: dict[str, Any]  # from `claims.describe_part`
    setting: str
    sources: Sources
    target: Item  # whose command trains the runs
    others: Sequence[Comparison] = ()  # the part in the setups that have runs of it, but do not decide

    @property
    def verdict(self) -> str:
        return str(self.part["verdict"])

    @property
    def is_tested(self) -> bool:
        return self.verdict not in (claims.TOO_FEW, NOT_JUDGED)

    @property
    def is_as_claimed(self) -> bool:
        """Whether the mean lies where the claim says, whatever its interval."""
        return bool(self.part["above"] < self.part["effect"] < self.part["below"])

    @property
    def runs(self) -> set[str]:
        return {run for observation in self.part["compared"] for run in observation.runs}

    @property
    def disagreements(self) -> list[Comparison]:
        """The other setups with another verdict or, if they have too few runs, a mean across the threshold."""
        return [
            other
            for other in self.others
            if (other.verdict != self.verdict if other.is_tested else other.is_as_claimed != self.is_as_claimed)
        ]

    @functools.cached_property
    def label(self) -> Label:
        """How the compared runs differ from the published experiments."""
        runs = self.sources.plan.possible_runs
        pairs = (zip(one.pair, one.runs, strict=True) for one in self.part["compared"])
        return label_runs([(cell, runs[name]) for pair in pairs for cell, name in pair], self.sources)

    @functools.cached_property
    def observations(self) -> list[dict[str, Any]]:
        """Each observation's `case`, `seed`, `values` and `group`, with its `pair` of cells and its `runs`, if any."""
        rows = [row | {"pair": (), "runs": ()} for row in json.loads(self.part["observations"])]
        compared = self.part["compared"]
        cases = [one.pair[0].settings for one in compared]
        for row, one, case in zip(rows, compared, cases, strict=False):
            varied = {key: value for key, value in case.items() if any(other.get(key) != value for other in cases)}
            words = (value if isinstance(value, str) else f"{key}={value}" for key, value in varied.items())
            row |= {"case": ", ".join(words), "pair": one.pair, "runs": one.runs}
        return rows


@dataclass(frozen=True)
class Finding:
    """The comparisons that decide a claim."""

    claim: Claim
    comparisons: list[Comparison]

    @property
    def verdict(self) -> str:
        return claims.combine_verdicts(one.verdict for one in self.comparisons)

    @property
    def setting(self) -> str:
        """What its parts were judged on; if none was, what their runs so far are."""
        tested = [one for one in self.comparisons if one.is_tested]
        return " and ".join(dict.fromkeys(one.setting for one in tested or self.so_far))

    @property
    def so_far(self) -> list[Comparison]:
        """The parts that have an effect, but too few runs for a verdict."""
        return [one for one in self.comparisons if one.runs and not one.is_tested]

    @property
    def disagreements(self) -> list[Comparison]:
        """Its parts in those setups that do not decide them, and that show something else."""
        return [other for one in self.comparisons for other in one.disagreements]

    @functools.cached_property
    def runs(self) -> set[str]:
        """The runs that decide it."""
        return {run for one in self.comparisons for run in one.runs}

    @functools.cached_property
    def shown_in(self) -> list[str]:
        """The names of the tables and figures that show the compared cells, or a like computation."""
        config = self.claim.config
        of_cells = (f"{config.paper}_{cell.item}" for cell in self.claim.cells)
        return [*dict.fromkeys(filter(None, [config.narrow, *config.shown_in, *of_cells]))]


@dataclass(frozen=True)
class EvidenceTable:
    """All that was found, at all scales."""

    scales: list[Sources]  # the nearest to the papers' first
    findings: dict[str, Finding]  # by claim
    trainings: list[Training]  # of published accuracies, at the paper's own setting

    def select_claims(self, paper: str) -> list[Finding]:
        return [finding for finding in self.findings.values() if finding.claim.config.paper == paper]

    def group_by_target(self) -> list[list[Comparison]]:
        """Return the comparisons that smaller setups decide, grouped by the command that trains their runs."""
        groups: dict[str, list[Comparison]] = {}
        for one in (one for finding in self.findings.values() for one in finding.comparisons):
            if one.is_tested and one.setting in (SMALL_IMAGES, NARROW_NETS):
                groups.setdefault(one.target.name, []).append(one)
        return list(groups.values())

    @functools.cached_property
    def coverage(self) -> dict[str, Coverage]:
        on_gpu = plan_scale("paper", device="cuda")
        return {paper: measure_coverage(paper, on_gpu, self.trainings) for paper in PAPERS}

    @functools.cached_property
    def ring_setups(self) -> list[RingSetup]:
        """A²CiD² and its baselines on the ring of 64, in all setups of the shipped scales."""
        shipped = (one for one in self.scales if one.plan.scale.name in SHIPPED_SCALES and not one.plan.overrides)
        return [setup for sources in shipped for setup in list_ring_setups(sources)]

    def list_conditions(self, runs: Collection[str]) -> list[str]:
        """Return what is unusual in how these runs were trained, as far as they are among `trainings`."""
        records = (one.record for one in self.trainings if one.record.run_id in runs)
        return [*dict.fromkeys(record.conditions for record in records if record.conditions)]

    def list_decided_by(self, runs: Collection[str]) -> list[str]:
        """Return the claims that any of these runs help to decide."""
        return [name for name, finding in self.findings.items() if not finding.runs.isdisjoint(runs)]

    def list_claims_in(self, item: str) -> list[str]:
        """Return the claims whose cells a table or figure shows."""
        return [name for name, finding in self.findings.items() if item in finding.shown_in]


@functools.cache
def plan_scale(name: str, **runtime: Any) -> Plan:
    return Plan(name, runtime=runtime)


def list_scales(sources: Sources) -> list[Sources]:
    """Return the shipped scales, that of `sources` and all others with results, the nearest to the papers' first.

    A scale with changed settings comes last, because nothing is known about how near it is.
    """
    plan = sources.plan
    runtime = {key: value for key, value in plan.runtime.items() if key != "precision"}  # all precisions count
    if runtime != plan.runtime:
        sources = replace(sources, plan=Plan(plan.scale.source, plan.overrides, runtime))
    shipped = paths.writable_path(FIGURES)  # commands must not write into an installed package
    scales = []
    for name in dict.fromkeys([*SHIPPED_SCALES, *list_scale_names(), plan.scale.name]):
        is_built = sources.found(name).is_dir()
        if name == plan.scale.name and not plan.overrides:
            scales.append(sources if is_built or name not in SHIPPED_SCALES else replace(sources, figures=shipped))
        elif is_built and name != plan.scale.name:
            scales.append(Sources(plan_scale(name, **runtime), sources.results, sources.figures))
        elif name in SHIPPED_SCALES:
            scales.append(Sources(plan_scale(name, **runtime), sources.results, shipped))
    return [*scales, sources] if plan.overrides else scales


def gather_evidence(scales: list[Sources]) -> EvidenceTable:
    """Return the table of evidence, given the result of `list_scales`."""
    unchanged = {sources.plan.scale.name: sources for sources in scales if not sources.plan.overrides}
    paper, narrow = unchanged["paper"], unchanged["photographs"]
    own_setting = _gather_runs(paper, VERDICTS)
    narrow_nets = narrow, _gather_runs(narrow, VERDICTS)
    gather_stand_in = functools.cache(functools.partial(_gather_runs, paper))
    shipped = claims.read(FIGURES / "photographs" / CLAIMS / "verdicts.csv").fillna({"printed_refusal": ""})
    computed = {(row["id"], row["part"]): row | {"compared": ()} for row in shipped.to_dict("records")}

    def compare(claim: Claim, name: str) -> Comparison:
        if claim.parts[name].computed:  # the shipped table has the result, which takes seconds
            part = claims.describe_part(computed[claim.id, name])
            return Comparison(part, NO_TRAINING, paper, paper.plan.items[VERDICTS])
        own = _judge(claim.id, name, OWN_SETTING, paper, own_setting)
        smaller = [_judge(claim.id, name, NARROW_NETS, *narrow_nets)]
        if stand_in := claim.config.narrow:
            smaller.insert(0, _judge(claim.id, name, SMALL_IMAGES, paper, gather_stand_in(stand_in), stand_in))
        deciding = own if own.is_tested else smaller[0]
        return replace(deciding, others=[one for one in (own, *smaller) if one is not deciding and one.runs])

    findings = {
        key: Finding(claim, [compare(claim, name) for name in claim.parts]) for key, claim in paper.plan.claims.items()
    }
    return EvidenceTable(scales, findings, list_trainings(paper))


def _gather_runs(sources: Sources, item: str) -> Frames:
    return sources.gather(sources.plan.items[item].drop_unread().runs)[0]


def _judge(key: str, name: str, setting: str, sources: Sources, frames: Frames, target: str = VERDICTS) -> Comparison:
    """Return a part of a claim, judged on its own cells, or on the curves of a `target` that stands in for them."""
    claim, item = sources.plan.claims[key], sources.plan.items[target].drop_unread()
    pairs = None if target == VERDICTS else claim.parts[name].find_pairs(item.curves)
    part = claims.judge_part(claim, name, frames, pairs, only_published=setting == OWN_SETTING)
    return Comparison(claims.describe_part(part), setting, sources, item)
