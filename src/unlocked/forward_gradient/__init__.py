"""Forward gradients with local guesses, from "Can Forward Gradient Match Backpropagation?" (ICML 2023).

- `Method` describes a gradient estimator.
- `estimate` computes the estimate for one batch.
- `ForwardGradient` wraps a net and writes the estimate to `.grad`.
- `Stage` does the same for some blocks of a net, in a process of their own.
- `reference.estimate` is the same estimator in its simplest form.

Names and submodules are imported on first use, so that settings can be read without importing torch.
"""

import importlib
import pkgutil
from types import ModuleType

lazy from unlocked.forward_gradient.estimator import Estimate, estimate
lazy from unlocked.forward_gradient.guesses import Guess
lazy from unlocked.forward_gradient.method import Method
lazy from unlocked.forward_gradient.module import ForwardGradient
lazy from unlocked.forward_gradient.projection import project
lazy from unlocked.forward_gradient.splitting import split
lazy from unlocked.forward_gradient.stage import Stage
lazy from unlocked.forward_gradient.targets import Target

__all__ = ["Estimate", "ForwardGradient", "Guess", "Method", "Stage", "Target", "estimate", "project", "split"]


def __getattr__(name: str) -> ModuleType:
    if name not in (module.name for module in pkgutil.iter_modules(__path__)):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return importlib.import_module(f"{__name__}.{name}")
