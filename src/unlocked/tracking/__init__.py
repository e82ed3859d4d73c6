"""Everything that talks to Weights & Biases. `wandb` is imported inside functions only."""
