"""A plugin with a guess: direct feedback alignment (Nøkland 2016). See docs/own_method.md."""

import torch

from unlocked.forward_gradient.guesses import Guess, register


def feed_back(error, block):
    """Map the gradient at the logits, (N, classes), to the block's output by a fixed random matrix."""
    if not block.state:
        features = block.outputs[0].numel()
        block.state["matrix"] = torch.randn(error.shape[1], features).to(error) / features**0.5
    return (error @ block.state["matrix"]).view(block.outputs.shape)


FEEDBACK = {"source": "error", "function": feed_back, "takes_block": True}
register(Guess("dfa", label="direct feedback alignment", projected=False, **FEEDBACK))
register(Guess("dfa_guess", label="target projected on direct feedback", **FEEDBACK))
