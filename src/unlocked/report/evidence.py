"""The table of evidence: one verdict for each claim, from all shipped and local runs.

README, manual, HTML page and W&B reports all show this table. `configs/evidence.yaml` says which setup decides.
"""

import functools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from unlocked._utils import paths
from unlocked._utils.units import format_fraction, join_words, plural
from unlocked.analysis import claims, statistics
from unlocked.analysis.printed import NOT_SUPPORTED, SUPPORTED
from unlocked.items.cell import matches
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.planning.config import CONFIGS, read_yaml, scale_names
from unlocked.planning.plan import CLAIMS, Claim, Item, Plan
from unlocked.report.accuracies import Training, list_trainings
from unlocked.report.sources import FIGURES, Sources
from unlocked.vision.data import DATASETS
from unlocked.vision.networks import NETWORKS

SHIPPED_SCALES = ("paper", "photographs", "reduced")
COMPUTED = "only computed or simulated"
NO_TRAINING = "no training"
OUTCOMES = {SUPPORTED: "reproduced", NOT_SUPPORTED: "not reproduced", claims.NO_DIFFERENCE: "not reproduced"}
UNJUDGED = (claims.NOT_RUN, claims.FEW_SEEDS, claims.PIPELINE_CHECK)


@dataclass(frozen=True)
class Setup:
    """An entry of `setups` in `configs/evidence.yaml`."""

    scale: str
    item: str = ""
    claims: Sequence[str] = ()
    note: str = ""


@dataclass(frozen=True)
class Finding:
    """What one setup shows about one claim."""

    setup: Setup
    sources: Sources
    claim: Claim
    parts: list[dict[str, Any]]  # from `claims.group_by_claim`

    @property
    def deciding_parts(self) -> list[dict[str, Any]]:
        return [part for part in self.parts if not part["limit"]]

    @property
    def is_complete(self) -> bool:
        """Whether every deciding part has enough seeds for a verdict."""
        return all(part["verdict"] not in UNJUDGED for part in self.deciding_parts)

    @property
    def is_computed(self) -> bool:
        """Whether a formula or a simulation decides the claim, without training."""
        return not any(statistics.is_paired(part.statistic) for part in self.claim.parts.values() if not part.limit)

    @property
    def verdict(self) -> str:
        verdict = str(self.parts[0]["claim_verdict"])
        if self.claim.config.kind != "published":
            return verdict
        return COMPUTED if self.is_computed and verdict == SUPPORTED else OUTCOMES.get(verdict, verdict)

    @property
    def statement(self) -> str:
        """The claim's sentence, marked if it is not the paper's."""
        return claims.KINDS[self.claim.config.kind] + self.claim.config.claim

    @functools.cached_property
    def runs(self) -> dict[str, Run]:
        """The finished runs among which the deciding parts choose."""
        selections = [part.runs for part in self.claim.parts.values() if not part.limit and not self.is_computed]
        finished = {name: run for name, run in self.claim.runs.items() if name in self.sources.rows}
        return {
            name: run
            for name, run in finished.items()
            if any(matches({key: run.get(key) for key in keys}, keys) for keys in selections)
        }

    @functools.cached_property
    def size(self) -> str:
        """Data, net, length and seeds in words."""
        if self.is_computed:
            return NO_TRAINING
        seeds = max(part["n"] for part in self.deciding_parts)
        return ", ".join(filter(None, [describe_size([*self.runs], self.sources, seeds), self.setup.note]))

    @property
    def target(self) -> Item:
        """The item whose command trains the runs."""
        return self.sources.plan.items[self.setup.item or f"{CLAIMS}_verdicts"]

    @functools.cached_property
    def shown_in(self) -> list[str]:
        """The names of the tables and figures that show the runs, or the same computation."""
        if self.is_computed:
            return list(_read_config()["computed"].get(self.claim.id, ()))
        if self.setup.item:
            return [self.setup.item]
        items = (item for item in self.sources.items(self.claim.config.paper) if not item.config.cells_of)
        return [item.name for item in items if self.runs.keys() & item.runs and self.sources.read_built(item)]


@dataclass(frozen=True)
class EvidenceTable:
    """All that was found, at all scales."""

    scales: list[Sources]  # the nearest to the papers' first
    findings: dict[str, list[Finding]]  # by claim; the first gives the verdict
    trainings: list[Training]  # of published accuracies, at the paper's own setting
    other_precisions: Sequence[Sources] = ()  # of that setting, if they have runs; they judge no claim

    def select_claims(self, paper: str, published: bool = True) -> list[list[Finding]]:
        """Return the findings on each of a paper's own claims, the main ones first; or on the others about it."""
        configs = {name: findings[0].claim.config for name, findings in self.findings.items()}
        names = [
            name for name, claim in configs.items() if (claim.paper, claim.kind == "published") == (paper, published)
        ]
        return [self.findings[name] for name in sorted(names, key=lambda name: not configs[name].main)]

    def group_by_verdict(self, paper: str) -> dict[str, list[Finding]]:
        """Return the deciding findings on a paper's own claims by their verdict, the decided ones first."""
        groups: dict[str, list[Finding]] = {verdict: [] for verdict in (*OUTCOMES.values(), claims.INCONCLUSIVE)}
        for first, *_ in self.select_claims(paper):
            groups.setdefault(first.verdict, []).append(first)
        return {verdict: findings for verdict, findings in groups.items() if findings}

    def group_by_target(self) -> list[list[Finding]]:
        """Return the deciding findings on the papers' claims, grouped by the command that trains their runs."""
        groups: dict[tuple[str, str], list[Finding]] = {}
        for first, *_ in (findings for paper in PAPERS for findings in self.select_claims(paper)):
            groups.setdefault((first.setup.scale, first.target.name), []).append(first)
        return list(groups.values())

    def list_claims_in(self, item: str) -> list[str]:
        """Return the claims whose runs a table or figure shows, in any setup."""
        return [
            name for name, findings in self.findings.items() if any(item in finding.shown_in for finding in findings)
        ]


@functools.cache
def _read_config() -> dict[str, Any]:
    return read_yaml(CONFIGS / "evidence.yaml")


def _list_setups() -> list[Setup]:
    return [Setup(**entry) for entry in _read_config()["setups"]]


@functools.cache
def plan_scale(name: str, **runtime: Any) -> Plan:
    return Plan(name, runtime=runtime)


def list_scales(sources: Sources) -> list[Sources]:
    """Return the shipped scales, that of `sources` and all others with results, the nearest to the papers' first.

    A scale with changed settings comes last, because nothing is known about how near it is.
    """
    plan = sources.plan
    runtime = {key: value for key, value in plan.runtime.items() if key != "compare"}
    shipped = paths.writable_path(FIGURES)  # commands must not write into an installed package
    scales = []
    for name in dict.fromkeys([*(setup.scale for setup in _list_setups()), *scale_names(), plan.scale.name]):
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
    setups = [(setup, unchanged[setup.scale]) for setup in _list_setups() if setup.scale in unchanged]
    listed = {id(sources) for _, sources in setups}
    setups += [(Setup(sources.plan.scale.name), sources) for sources in scales if id(sources) not in listed]
    findings: dict[str, list[Finding]] = {name: [] for sources in scales for name in sources.plan.claims}
    for setup, sources in setups:
        for finding in _judge_setup(setup, sources):
            has_run = any(part["verdict"] != claims.NOT_RUN for part in finding.deciding_parts)
            if has_run and (finding.runs or finding.is_computed):  # else the verdicts are those of other settings
                findings[finding.claim.id].append(finding)
    for candidates in findings.values():
        candidates.sort(key=lambda finding: not finding.is_complete)
    judged = {name: candidates for name, candidates in findings.items() if candidates}
    others = _list_other_precisions(unchanged["paper"])
    return EvidenceTable(scales, judged, list_trainings(unchanged["paper"], *others), others)


def _list_other_precisions(sources: Sources) -> list[Sources]:
    """Return the same scale in float32 or bfloat16, whichever `sources` is not, if there are such runs."""
    runtime = sources.plan.runtime
    others = [name for name in ("float32", "bfloat16") if name != runtime.get("precision", "float32")]
    plans = (plan_scale(sources.plan.scale.name, **{**runtime, "precision": name}) for name in others)
    return [other for plan in plans if (other := Sources(plan, sources.results, sources.figures)).catalogue.known]


def _judge_setup(setup: Setup, sources: Sources) -> Iterator[Finding]:
    """Yield a setup's findings. Those of a whole scale are read from its table, as some runs lack their histories."""
    planned = sources.plan.claims
    if setup.item:
        runs = {name: sources.plan.runs[name] for name in sources.plan.item(setup.item).runs}
        planned = {name: _narrow_claim(planned[name], runs) for name in setup.claims}
        verdicts = claims.tabulate_verdicts(planned, sources.gather(list(runs))[0])
    else:
        verdicts = claims.read(sources.verdicts)
    for parts in claims.group_by_claim(verdicts):
        if claim := planned.get(parts[0]["id"]):
            yield Finding(setup, sources, claim, parts)


def _narrow_claim(claim: Claim, runs: dict[str, Run]) -> Claim:
    """Return a claim with other runs, and with only the parts that decide it."""
    parts = {name: part for name, part in claim.parts.items() if not part.limit}
    return replace(claim, config=replace(claim.config, note=""), parts=parts, runs=runs, more_seeds=())


def describe_size(names: Sequence[str], sources: Sources, seeds: int = 0) -> str:
    """Describe trainings, e.g. `CIFAR-10 at 8 pixels, ResNet-18 at 1/8 of the width, 300 epochs, 3 seeds`."""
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
    epochs = sorted({run.get("optim.epochs") or 0 for run in runs})
    words.append(join_words(f"{count:g}" for count in epochs) + " epochs")
    if seeds:
        words.append(plural(seeds, "seed"))
    words += sorted({run.identity().get("runtime.precision", "") for run in runs} - {""})
    reads = {run.get("gradient_read") for run in runs if run.get("method") == "acid"}
    if reads and "stored" not in reads:
        words.append("gradients not read as the authors do")
    return ", ".join(words)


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
