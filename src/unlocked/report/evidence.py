"""The table of evidence: one verdict for each claim, from all shipped and local runs.

README, manual, HTML page and W&B reports all show this table. A part of a claim is judged at the paper's own setting
and on narrow nets. The former decides if it has enough runs.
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
from unlocked.planning.plan import CLAIMS, Claim, Plan
from unlocked.planning.sheet import list_scale_names
from unlocked.report.accuracies import Coverage, Training, list_trainings, measure_coverage
from unlocked.report.labels import OWN_SETTING, Label, label_runs
from unlocked.report.ring_setups import RingSetup, list_ring_setups
from unlocked.report.sources import FIGURES, Sources

SHIPPED_SCALES = ("paper", "photographs")
VERDICTS = f"{CLAIMS}_verdicts"
NARROW_NETS = "narrow nets"
NO_TRAINING = "no training"


@dataclass(frozen=True)
class Comparison:
    """A part of a claim as one setup judges it, and where its runs are."""

    part: dict[str, Any]  # from `claims.describe_part`
    setting: str
    sources: Sources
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
        return [*dict.fromkeys([*config.shown_in, *of_cells])]


@dataclass(frozen=True)
class EvidenceTable:
    """All that was found, at all scales."""

    scales: list[Sources]  # the nearest to the papers' first
    findings: dict[str, Finding]  # by claim
    trainings: list[Training]  # of published accuracies, at the paper's own setting

    def select_claims(self, paper: str) -> list[Finding]:
        return [finding for finding in self.findings.values() if finding.claim.config.paper == paper]

    def list_judged_on_narrow_nets(self) -> list[str]:
        """Return the claims of which narrow nets decide a part."""
        parts = (one for finding in self.findings.values() for one in finding.comparisons)
        return [*dict.fromkeys(one.part["id"] for one in parts if one.is_tested and one.setting == NARROW_NETS)]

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
    paper, photographs = unchanged["paper"], unchanged["photographs"]
    own_runs, narrow_runs = map(_gather_runs, (paper, photographs))
    shipped = claims.read(FIGURES / "photographs" / CLAIMS / "verdicts.csv").fillna({"printed_refusal": ""})
    computed = {(row["id"], row["part"]): row | {"compared": ()} for row in shipped.to_dict("records")}

    def compare(claim: Claim, name: str) -> Comparison:
        if claim.parts[name].computed:  # the shipped table has the result, which takes seconds
            part = claims.describe_part(computed[claim.id, name])
            return Comparison(part, NO_TRAINING, paper)
        own = _judge(claim.id, name, OWN_SETTING, paper, own_runs)
        narrow = _judge(claim.id, name, NARROW_NETS, photographs, narrow_runs)
        deciding, other = (own, narrow) if own.is_tested else (narrow, own)
        return replace(deciding, others=[other] if other.runs else [])

    findings = {
        key: Finding(claim, [compare(claim, name) for name in claim.parts]) for key, claim in paper.plan.claims.items()
    }
    return EvidenceTable(scales, findings, list_trainings(paper))


def _gather_runs(sources: Sources) -> Frames:
    return sources.gather(sources.plan.items[VERDICTS].drop_unread().runs)[0]


def _judge(key: str, name: str, setting: str, sources: Sources, frames: Frames) -> Comparison:
    part = claims.judge_part(sources.plan.claims[key], name, frames, only_published=setting == OWN_SETTING)
    return Comparison(claims.describe_part(part), setting, sources)
