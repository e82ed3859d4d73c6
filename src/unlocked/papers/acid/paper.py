"""Describes A²CiD² to the artifact: its names and its kinds of run.

The method itself is in `unlocked.gossip`: the dynamics with η, α and α̃ in `momentum`, χ₁ and χ₂ in `topology`.
"""

from collections.abc import Mapping
from typing import Any

from unlocked.errors import RemovedSettingError, choose
from unlocked.gossip.rules import RULES
from unlocked.papers.acid import settings as runs
from unlocked.papers.acid import study_settings as studies
from unlocked.papers.acid.settings import AcidRun
from unlocked.papers.run import Paper

KINDS: dict[tuple[str, str, str], type[AcidRun]] = {  # by study, engine and method
    ("training", "virtual", "allreduce"): runs.AllReduce,
    ("training", "virtual", "baseline"): runs.Baseline,
    ("training", "virtual", "acid"): runs.Acid,
    ("training", "processes", "allreduce"): runs.ProcessAllReduce,
    ("training", "processes", "baseline"): runs.ProcessBaseline,
    ("training", "processes", "acid"): runs.ProcessAcid,
    ("averaging", "virtual", "baseline"): studies.AveragingBaseline,
    ("averaging", "virtual", "acid"): studies.AveragingAcid,
    ("quadratic", "virtual", "baseline"): studies.QuadraticBaseline,
    ("quadratic", "virtual", "acid"): studies.QuadraticAcid,
}


def kind_of(settings: Mapping[str, Any]) -> type[AcidRun]:
    """Return the kind of run with this `study`, `engine` and `method`, or raise `SettingError` if there is none."""
    if settings.get("study") == "sharpness":
        raise RemovedSettingError("study", "sharpness")
    study = choose("study", settings.get("study", "training"), dict.fromkeys(key[0] for key in KINDS))
    engine = settings.get("engine", "virtual")
    choose("engine", engine, dict.fromkeys(key[1] for key in KINDS if key[0] == study))
    method = settings.get("method", "acid")
    kinds = {key[2]: kind for key, kind in KINDS.items() if key[:2] == (study, engine)}
    if (study, engine) == ("training", "virtual"):
        kinds |= {name: runs.RuleRun for name in RULES if name not in kinds}
    return kinds[choose("method", method, kinds)]


PAPER = Paper(
    key="acid",
    short="A²CiD²",
    title="A²CiD²: Accelerating Asynchronous Communication in Decentralized Deep Learning",
    venue="NeurIPS 2023",
    kinds=tuple(KINDS.values()),
    kind_of=kind_of,
    address="https://arxiv.org/abs/2306.08289",
    headline="acid_table_4 published=93.08",
    tabulates_other_runs=True,
    data=("cifar10", "imagenet"),
    source="Nabli et al., NeurIPS 2023, read from a machine transcript (OCR) of the PDF",
)
