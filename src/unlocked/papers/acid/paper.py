"""Describes A²CiD² to the artifact: its names and its kinds of run.

The method itself is in `unlocked.gossip`: the dynamics with η, α and α̃ in `momentum`, χ₁ and χ₂ in `topology`.
"""

from collections.abc import Mapping
from typing import Any

from unlocked.errors import choose
from unlocked.gossip.rules import RULES
from unlocked.papers.acid import settings as runs
from unlocked.papers.acid.settings import AcidRun
from unlocked.papers.run import Paper

KINDS: dict[str, dict[str, type[AcidRun]]] = {  # by engine and method
    "virtual": {"allreduce": runs.AllReduce, "baseline": runs.Baseline, "acid": runs.Acid},
    "processes": {"allreduce": runs.ProcessAllReduce, "baseline": runs.ProcessBaseline, "acid": runs.ProcessAcid},
}


def kind_of(settings: Mapping[str, Any]) -> type[AcidRun]:
    """Return the kind of run with this `engine` and `method`, or raise `SettingError` if there is none."""
    engine = choose("engine", settings.get("engine", "virtual"), KINDS)
    kinds = KINDS[engine]
    if engine == "virtual":
        kinds = kinds | {name: runs.RuleRun for name in RULES if name not in kinds}
    return kinds[choose("method", settings.get("method", "acid"), kinds)]


PAPER = Paper(
    key="acid",
    short="A²CiD²",
    title="A²CiD²: Accelerating Asynchronous Communication in Decentralized Deep Learning",
    venue="NeurIPS 2023",
    kinds=tuple(kind for kinds in KINDS.values() for kind in kinds.values()),
    kind_of=kind_of,
    address="https://arxiv.org/abs/2306.08289",
    headline="acid_table_4 published=93.08",
    tabulates_other_runs=True,
    data=("cifar10", "imagenet"),
    source="Nabli et al., NeurIPS 2023, read from a machine transcript (OCR) of the PDF",
)
