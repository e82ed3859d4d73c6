"""Everything that talks to Weights & Biases. `wandb` is imported lazily."""
