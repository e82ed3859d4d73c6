"""Passages that README and manual had in earlier releases."""

from __future__ import annotations

from unlocked._utils.units import plural
from unlocked.analysis import claims
from unlocked.analysis.inference import FEWEST
from unlocked.analysis.printed import NOT_SUPPORTED, SUPPORTED
from unlocked.papers import PAPERS
from unlocked.papers.run import Run
from unlocked.report import headline
from unlocked.report.docs_blocks import (
    COMPUTED,
    IN_PART,
    OPEN,
    OUTCOMES,
    TABULATE,
    TOPICS,
    UNTRAINED,
    Scales,
    name_claim,
    name_outcome,
    read_claims,
)
from unlocked.report.gallery import MANUAL_SCALE, link_item
from unlocked.report.headline import Comparison
from unlocked.report.markdown import format_item, format_table
from unlocked.report.sources import Sources, show

MOST_OPEN = 2  # claims without a verdict that the README names


ROUTE = ("asynchronous baseline", "A²CiD²", "backpropagation", "local guess, weights", "random guess, weights")


def sum_up_claims(sources: Sources, paper: str) -> str:
    """Return a list of which of a paper's claims were reproduced and which not, the disagreements first."""
    judged = read_claims(sources)
    order = (OUTCOMES[NOT_SUPPORTED], OUTCOMES[claims.INCONCLUSIVE], OUTCOMES[SUPPORTED], COMPUTED, IN_PART)
    groups: dict[str, list[str]] = {outcome: [] for outcome in (*order, claims.FEW_SEEDS, OPEN)}
    for name in dict.fromkeys([*TOPICS, *judged]):
        if name in judged and (judged[name][0]["paper"], judged[name][0]["kind"]) == (paper, "published"):
            is_computed = name in UNTRAINED and judged[name][0]["claim_verdict"] == SUPPORTED
            groups[COMPUTED if is_computed else name_outcome(judged[name])].append(name_claim(name, sources))
    if len(groups[OPEN]) > MOST_OPEN:
        groups[OPEN] = [plural(len(groups[OPEN]), "claim")]
    return "\n".join(f"- **{outcome.capitalize()}:** {'. '.join(names)}." for outcome, names in groups.items() if names)


def write_headline(scales: Scales, paper: str) -> str:
    """Return the README's result of a paper: what was reproduced, and the accuracies that have three seeds."""
    sources = scales[MANUAL_SCALE]
    return f"### {PAPERS[paper].short}\n\n{sum_up_claims(sources, paper)}\n\n{TABULATE[paper](sources, FEWEST)}"


def write_rates(scales: Scales) -> str:
    """Return the accuracies of ResNet-18 on the small ring, a row per method and a column per learning rate."""
    sources = scales[MANUAL_SCALE]
    rates = sorted({run.get("optim.lr") for run in sources.plan.runs.values() if run.get("model.name") == "resnet18"})
    found = {rate: headline.compare_short(sources, {"optim.lr": rate}) for rate in rates}
    found = {rate: own for rate, own in found.items() if any(one.runs for one in own.values())}
    header = [f"test accuracy (%), {min(headline.WORKERS)} workers", *(f"learning rate {rate:g}" for rate in found)]
    rows = ([label, *(own[label].ours for own in found.values())] for label in headline.ACID_METHODS)
    return format_table(header, rows)


def write_item(scales: Scales, scale: str, name: str) -> str:
    """Return a shipped table or figure, with the first sentence of its caption and a link to the whole."""
    sources = scales[scale]
    if name not in sources.plan.items or not (shown := show(sources.plan.items[name], sources))["built"]:
        return f"`{name}` is not run at this scale."
    link = link_item(sources.plan.items[name], sources)
    title = f"[{shown['title']}]({link}.{'md' if shown['table'] else 'pdf'})"
    return f"{title}. {shown['caption'].partition('. ')[0].removesuffix('.')}.\n\n{format_item(shown, link)}"


def plan_route(sources: Sources) -> dict[str, tuple[Run, float, Comparison]]:
    """Return the first run of each method of the reviewers' route, with the minutes that its fastest seed took."""
    found = [*headline.compare_short(sources).items(), *headline.compare_forward(sources)]
    best = dict(sorted((pair for pair in found if pair[1].runs), key=lambda pair: len(pair[1].runs)))
    seconds = sources.runs.column("wall_seconds")
    return {
        label: (one.runs[0], min(seconds[run.id] for run in one.runs) / 60, one)
        for label in ROUTE
        if (one := best.get(label))
    }


def write_route(scales: Scales) -> str:
    """Return the commands with which reviewers train some short runs again on two cores, and what to expect."""
    sources = scales[MANUAL_SCALE]
    route = plan_route(sources)
    cores: list[dict[str, float]] = [{}, {}]  # minutes by run
    for run, minutes, _ in sorted(route.values(), key=lambda step: -step[1]):
        min(cores, key=lambda core: sum(core.values()))[run.id] = minutes
    where = f"--scale {MANUAL_SCALE} --results again"
    lines = ["python3 reproduce.py data cifar10"]
    lines += [f".venv/bin/unlocked train {where} --runs \\\n    {' '.join(core)} &" for core in cores if core]
    lines += ["wait", f".venv/bin/unlocked runs {where} --against paper_figures/{MANUAL_SCALE}/runs.csv"]
    rows = [(label, one.ours, f"{minutes:.0f}") for label, (_, minutes, one) in route.items()]
    table = format_table(["test accuracy (%)", "ours, over seeds", "minutes of one run"], rows)
    took = f"On our two cores, this takes {max(sum(core.values()) for core in cores):.0f} minutes."
    return "\n".join(["```", *lines, "```", "", took, "", table])
