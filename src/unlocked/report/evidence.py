"""The table of evidence: one verdict for each claim, from all shipped and local runs.

README, manual, HTML page and W&B reports all show this table. A part of a claim is judged at the papers' own setting if
it can be tested there, and else on narrow nets.
"""

import functools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked._utils import paths
from unlocked._utils.units import format_fraction, join_words, plural
from unlocked.analysis import claims
from unlocked.items.frames import Frames
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning.plan import CLAIMS, Claim, Item, Plan
from unlocked.planning.schema import Pair
from unlocked.planning.sheet import list_scale_names
from unlocked.report.accuracies import Coverage, Training, list_trainings, measure_coverage
from unlocked.report.sources import FIGURES, Sources
from unlocked.store.checkpoints import count_gradients, describe_progress
from unlocked.vision.data import DATASETS
from unlocked.vision.networks import NETWORKS

SHIPPED_SCALES = ("paper", "photographs")
VERDICTS = f"{CLAIMS}_verdicts"
OWN_SETTING = "the paper's own setting"
NARROW_NETS = "narrow nets"
NO_TRAINING = "no training"
COMPUTED = "only computed or simulated"
OUTCOMES = {
    claims.SUPPORTED: "reproduced",
    claims.IN_PART: "reproduced in part",
    claims.NOT_SUPPORTED: "not reproduced",
    claims.INCONCLUSIVE: claims.INCONCLUSIVE,
    claims.NOT_TESTED: claims.NOT_TESTED,
}


@dataclass(frozen=True)
class Comparison:
    """A judged part of a claim, and where its runs are."""

    part: dict[str, Any]  # from `claims.describe_part`
    setting: str
    sources: Sources
    target: Item  # whose command trains the runs

    @property
    def verdict(self) -> str:
        is_computed = self.setting == NO_TRAINING and self.part["verdict"] == claims.SUPPORTED
        return COMPUTED if is_computed else OUTCOMES[self.part["verdict"]]

    @property
    def is_tested(self) -> bool:
        return bool(self.part["verdict"] != claims.NOT_TESTED)

    @property
    def size(self) -> str:
        """Data, net and length in words."""
        return describe_size(self.part["runs"], self.sources) if self.part["runs"] else ""

    @property
    def printed_pairs(self) -> list[Pair]:
        """The pairs of published cells whose runs were compared."""
        runs = {*self.part["runs"]}
        pairs = self.sources.plan.claims[self.part["id"]].pairs[self.part["part"]]
        return [pair for pair in pairs if all(cell.value and runs.intersection(cell.possible) for cell in pair)]


@dataclass(frozen=True)
class Finding:
    """The comparisons that decide a claim."""

    claim: Claim
    comparisons: list[Comparison]

    @property
    def verdict(self) -> str:
        if {one.verdict for one in self.comparisons} == {COMPUTED}:
            return COMPUTED
        return OUTCOMES[claims.combine_verdicts(one.part["verdict"] for one in self.comparisons)]

    @property
    def setting(self) -> str:
        """What the tested parts were judged on."""
        return " and ".join(dict.fromkeys(one.setting for one in self.comparisons if one.is_tested))

    @functools.cached_property
    def shown_in(self) -> list[str]:
        """The names of the tables and figures that show the compared cells, or the same computation."""
        config = self.claim.config
        of_cells = (f"{config.paper}_{cell.item}" for cell in self.claim.cells)
        stand_ins = (one.target.name for one in self.comparisons if one.target.name != VERDICTS)
        return [*dict.fromkeys([*stand_ins, *config.shown_in, *of_cells])]


@dataclass(frozen=True)
class EvidenceTable:
    """All that was found, at all scales."""

    scales: list[Sources]  # the nearest to the papers' first
    findings: dict[str, Finding]  # by claim
    trainings: list[Training]  # of published accuracies, at the paper's own setting

    def select_claims(self, paper: str) -> list[Finding]:
        """Return the findings on a paper's claims, the main ones first."""
        findings = (finding for finding in self.findings.values() if finding.claim.config.paper == paper)
        return sorted(findings, key=lambda finding: not finding.claim.config.main)

    def group_by_target(self) -> list[list[Comparison]]:
        """Return the comparisons that narrow nets decide, grouped by the command that trains their runs."""
        groups: dict[str, list[Comparison]] = {}
        for one in (one for finding in self.findings.values() for one in finding.comparisons):
            if one.is_tested and one.setting == NARROW_NETS:
                groups.setdefault(one.target.name, []).append(one)
        return list(groups.values())

    @functools.cached_property
    def coverage(self) -> dict[str, Coverage]:
        on_gpu = plan_scale("paper", device="cuda")
        return {paper: measure_coverage(paper, on_gpu, self.trainings) for paper in PAPERS}

    @functools.cached_property
    def claims_by_value(self) -> dict[tuple[str, str], list[str]]:
        """The claims that our runs of a published value help to decide, by its table and its printed text."""
        claims: dict[tuple[str, str], dict[str, None]] = {}
        for name, finding in self.findings.items():
            for cell in (cell for one in finding.comparisons for pair in one.printed_pairs for cell in pair):
                claims.setdefault((f"{finding.claim.config.paper}_{cell.item}", cell.printed), {})[name] = None
        return {key: [*names] for key, names in claims.items()}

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
    computed = {(row["id"], row["part"]): row | {"runs": ()} for row in shipped.to_dict("records")}

    def compare(claim: Claim, name: str) -> Comparison:
        if claim.parts[name].computed:  # the shipped table has the result, which takes seconds
            part = claims.describe_part(computed[claim.id, name])
            return Comparison(part, NO_TRAINING, paper, paper.plan.items[VERDICTS])
        if (comparison := _judge(claim.id, name, OWN_SETTING, paper, own_setting)).is_tested:
            return comparison
        if stand_in := claim.config.narrow:
            return _judge(claim.id, name, NARROW_NETS, paper, gather_stand_in(stand_in), stand_in)
        return _judge(claim.id, name, NARROW_NETS, *narrow_nets)

    findings = {
        key: Finding(claim, [compare(claim, name) for name in claim.parts]) for key, claim in paper.plan.claims.items()
    }
    return EvidenceTable(scales, findings, list_trainings(paper))


def _gather_runs(sources: Sources, item: str) -> Frames:
    return sources.gather(sources.plan.items[item].runs, only_histories=False)[0]


def _judge(key: str, name: str, setting: str, sources: Sources, frames: Frames, target: str = VERDICTS) -> Comparison:
    """Return a part of a claim, judged on its own cells, or on the curves of a `target` that stands in for them."""
    claim, item = sources.plan.claims[key], sources.plan.items[target]
    pairs = None if target == VERDICTS else claim.parts[name].find_pairs(item.curves)
    part = claims.judge_part(claim, name, frames, pairs, only_published=setting == OWN_SETTING)
    return Comparison(claims.describe_part(part), setting, sources, item)


def describe_size(names: Sequence[str], sources: Sources) -> str:
    """Describe trainings, e.g. `CIFAR-10 at 8 pixels, ResNet-18 at 1/8 of the width, 300 epochs`."""
    runs = [run for run in map(sources.plan.possible_runs.__getitem__, names) if run.network]
    if not runs:
        return NO_TRAINING
    data = join_words(dict.fromkeys(map(_describe_data, runs)))
    copies = {sources.rows[name].get("data_copies") for name in names if name in sources.rows}
    if changes := sorted(text for text in copies if isinstance(text, str) and text):
        data += f" ({join_words(changes)})"
    widths: dict[str, set[float]] = {}
    for network in filter(None, (run.network for run in runs)):
        about = NETWORKS[network.name]
        widths.setdefault(about.family or about.title, set()).add(network.width)
    words = [data, join_words(_describe_network(title, widths[title]) for title in widths)]
    if any(map(_has_narrow_auxiliaries, runs)):
        words.append("narrow auxiliary nets")
    words += _describe_length(runs, sources)
    words += sorted({run.identity().get("runtime.precision", "") for run in runs} - {""})
    reads = {run.get("gradient_read") for run in runs if run.get("method") == "acid"}
    if reads and "stored" not in reads:
        words.append("gradients not read as the authors do")
    return ", ".join(words)


def _describe_length(runs: Sequence[Run], sources: Sources) -> Iterator[str]:
    """Yield the epochs of the runs that are finished or not begun, and how far the unfinished ones have come."""
    catalogue = sources.catalogue
    if epochs := sorted({run.get("optim.epochs") or 0 for run in runs if run.id not in catalogue.unfinished}):
        yield join_words(f"{count:g}" for count in epochs) + " epochs"
    if begun := [(run, catalogue.look_up(run.id).gradients) for run in runs if run.id in catalogue.unfinished]:
        furthest = max(begun, key=lambda one: one[1] / count_gradients(one[0]))
        yield f"{plural(len(begun), 'unfinished run')} up to {describe_progress(*furthest)}"


def _has_narrow_auxiliaries(run: Run) -> bool:
    is_sized = run.get("auxiliary") in ("cnn", "mlp") and run.get("guess") == "local"
    return is_sized and run["model.width"] < 0.5 and (run.get("model.auxiliary_width") or run["model.width"]) < 0.5


def _describe_data(run: Run) -> str:
    if not (data := run.data_set):
        return "no data set"
    text = DATASETS[data.name].title
    if data.size not in (None, DATASETS[data.name].size):
        text += f" at {data.size} pixels"
    return f"{data.train_limit} images of {text}" if data.train_limit else text


def _describe_network(title: str, widths: set[float]) -> str:
    if not title.startswith("ResNet"):  # the papers have no other, so its width compares with nothing
        return title
    if widths == {1}:
        return f"{title} at full width"
    return f"{title} at {join_words(map(format_fraction, sorted(widths)))} of the width"
