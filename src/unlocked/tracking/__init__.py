"""Everything that talks to Weights & Biases. `wandb` is imported lazily."""

import os

# Otherwise W&B's client sends usage statistics and error reports to its server, even for offline runs.
os.environ.setdefault("WANDB_ERROR_REPORTING", "false")
