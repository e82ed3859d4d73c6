"""A plugin with a gossip rule that saves bytes: a message has only a share of the weights. See docs/studies.md."""

import torch

from unlocked.gossip import rules


@rules.register("share", label="share of the weights")
class Share(rules.Rule):
    """One worker. A message is a seed and the weights that this seed draws; the receiver averages only these."""

    def __init__(self, x, graph, rate, rank, share=0.1):
        self.x = x
        self.size = max(1, round(share * len(x)))  # `share` is the setting options.share
        self.messages = 0

    def draw_places(self, seed):
        return torch.randperm(len(self.x), generator=torch.Generator().manual_seed(seed))[: self.size]

    def send(self):
        self.messages += 1  # workers that have sent equally many exchange the same places
        return self.messages, self.x[self.draw_places(self.messages)]

    def receive(self, message):
        seed, weights = message
        places = self.draw_places(seed)
        self.x[places] = (self.x[places] + weights) / 2
