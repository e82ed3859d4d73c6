"""A plugin with a gossip rule: each averaging repeats a part of the last one's move. See docs/own_method.md."""

import torch

from unlocked.gossip import rules

BETA = 0.2


@rules.register("heavy_ball", label=f"heavy ball, β = {BETA}")
class HeavyBall(rules.Rule):
    """One worker. It inherits `send`, which returns x, and `descend`, the step of SGD."""

    def __init__(self, x, graph, rate, rank):
        self.x = x
        self.move = torch.zeros_like(x)  # saved in checkpoints, like every attribute

    def receive(self, message):
        self.move = BETA * self.move + (message - self.x) / 2
        self.x += self.move
