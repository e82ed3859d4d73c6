"""Functions for settings, kept for programs written for 0.1.0.

New code uses `unlocked.planning.config` and the attributes of `Run`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from omegaconf import DictConfig, OmegaConf

from unlocked.papers import PAPERS
from unlocked.papers.run import Run, number
from unlocked.planning import config
from unlocked.planning.config import CONFIGS, ROOT, RunFactory, Scale, load_scale, scale_names
from unlocked.planning.config import run_from_file as from_file
from unlocked.settings import flatten

__all__ = [
    "CONFIGS",
    "PAPERS",
    "ROOT",
    "config_hash",
    "defaults",
    "flatten",
    "from_dotlist",
    "from_file",
    "identity",
    "load_scale",
    "number",
    "resolve",
    "run_id",
    "scale_names",
]


class Defaults(RunFactory):
    """The base settings of a paper's runs, which are also its attributes."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self.run({}), name) if "_of_kind" in self.__dict__ else object.__getattribute__(self, name)


def defaults(paper: str, scale: Scale) -> Defaults:
    """Return the base settings of a paper's runs at a scale, for `resolve`."""
    return Defaults(PAPERS[paper], replace(scale, of_0_1_0=True), {})  # so that settings without effect are accepted


def from_dotlist(overrides: Iterable[str]) -> DictConfig:
    """Return settings like `acid.workers=[4]` as nested mappings, whose entries are also attributes."""
    return OmegaConf.create(config.from_dotlist(overrides))


def resolve(base: RunFactory, point: Mapping[str, Any]) -> Run:
    """Return the run for one point of a grid of settings."""
    return base.run(point)


def identity(run: Run) -> dict[str, Any]:
    """Return `run.identity()`."""
    return run.identity()


def config_hash(run: Run) -> str:
    """Return `run.hash`."""
    return run.hash


def run_id(run: Run) -> str:
    """Return `run.id`."""
    return run.id
