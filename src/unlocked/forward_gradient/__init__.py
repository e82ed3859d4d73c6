"""Forward gradients with local guesses, from "Can Forward Gradient Match Backpropagation?" (ICML 2023).

- `Method` describes a gradient estimator.
- `estimate` computes the estimate for one batch.
- `ForwardGradient` wraps a net and writes the estimate to `.grad`.
- `Stage` does the same for some blocks of a net, in a process of their own.
- `reference.estimate` is the same estimator in its simplest form.

Names and submodules are imported on first use, so that settings can be read without importing torch.
"""

from __future__ import annotations

import importlib
import pkgutil
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from unlocked.forward_gradient.estimator import Estimate, estimate
    from unlocked.forward_gradient.guesses import Guess
    from unlocked.forward_gradient.method import Method
    from unlocked.forward_gradient.module import ForwardGradient
    from unlocked.forward_gradient.projection import project
    from unlocked.forward_gradient.splitting import split
    from unlocked.forward_gradient.stage import Stage
    from unlocked.forward_gradient.targets import Target

__all__ = ["Estimate", "ForwardGradient", "Guess", "Method", "Stage", "Target", "estimate", "project", "split"]

_PLACES = {
    "Estimate": "estimator",
    "estimate": "estimator",
    "ForwardGradient": "module",
    "Guess": "guesses",
    "Method": "method",
    "Stage": "stage",
    "Target": "targets",
    "project": "projection",
    "split": "splitting",
}


def __getattr__(name: str) -> Any:
    if name in (module.name for module in pkgutil.iter_modules(__path__)):
        return importlib.import_module(f"{__name__}.{name}")
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_PLACES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
