"""A plugin with a gossip rule: quasi-global momentum (Lin et al. 2021), made asynchronous. See docs/own_method.md."""

import torch

from unlocked.gossip import rules


@rules.register("quasi_global", label="quasi-global momentum")
class QuasiGlobal(rules.Rule):
    """One worker, whose momentum follows all its moves, averagings included. It replaces SGD's: optim.momentum=0."""

    def __init__(self, x, graph, rate, rank, beta=0.9):
        self.x = x
        self.beta = beta  # the setting options.beta
        self.momentum = torch.zeros_like(x)  # saved in checkpoints, like every attribute
        self.before = x.clone()
        self.lr = 1.0

    def descend(self, direction, lr):
        self.momentum.lerp_((self.before - self.x) / self.lr, 1 - self.beta)
        self.before = self.x.clone()
        self.lr = lr
        self.x -= lr * (direction + self.beta * self.momentum)
