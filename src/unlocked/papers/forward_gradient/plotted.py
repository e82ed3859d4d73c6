"""Which trainings the paper's figures plot. Needs no pandas, so that the workflow can ask before it trains."""

from collections.abc import Mapping
from typing import Any

FIGURES = tuple(f"forward_gradient_figure_{number}" for number in (3, 4, 5, 6, 8, 9))  # those over the training
SIZE = {  # the settings without which a run does not belong on the paper's axes
    "data.name": "cifar10",
    "data.size": None,
    "data.train_limit": None,
    "model.width": 1,
    "optim.batch_size": 128,
}


def has_papers_size(settings: Mapping[str, Any]) -> bool:
    """Return whether a run has the `SIZE`. A setting that is None in a run is NaN in a table's row."""
    given = {name: value for name, value in settings.items() if name in SIZE and value == value}
    return all(given.get(name) == wanted for name, wanted in SIZE.items())
