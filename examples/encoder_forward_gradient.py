"""Trains a small transformer encoder by forward gradients with AdamW. Each row of pixels of a digit is a token.

    python examples/encoder_forward_gradient.py --seeds 3

Prints the mean and standard deviation of the test accuracy over seeds. With a local guess, one coefficient per sample
(the default in the activities) is much less accurate here than one coefficient for the batch (`averaged=True`).
"""

import argparse
import statistics

import torch
from own_model_forward_gradient import digits
from torch import nn

from unlocked.forward_gradient import ForwardGradient, Method, heads, split

METHODS = {
    "backpropagation": Method("global", "global"),
    "local learning": Method("local", "local"),
    "local guess, one coefficient for the batch": Method("global", "local", averaged=True),
    "local guess, one coefficient per sample": Method("global", "local"),
    "frozen blocks": Method("global", "frozen"),
}


class Rows(nn.Module):
    """Converts images (N, 1, 8, 8) to tokens (N, 8, features)."""

    def __init__(self, features: int) -> None:
        super().__init__()
        self.linear = nn.Linear(8, features)
        self.place = nn.Parameter(0.02 * torch.randn(8, features))

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        return self.linear(images.squeeze(1)) + self.place


def encoder(features: int = 32) -> nn.Sequential:
    """Return a net of three attention layers, the mean over tokens, and a linear classifier."""
    layers = (nn.TransformerEncoderLayer(features, 4, 2 * features, dropout=0.0, batch_first=True) for _ in range(3))
    return nn.Sequential(Rows(features), *layers, heads.MeanOverTokens(), nn.Linear(features, 10))


def accuracy(method: Method, epochs: int, seed: int) -> float:
    """Train the encoder with a method; return its test accuracy in percent."""
    torch.manual_seed(seed)
    images, labels, test_images, test_labels = digits()
    blocks, classifier = split(encoder(), at=[2, 3, 4])
    auxiliaries = [*heads.linear(heads.shapes(blocks, images[:2]), classes=10), classifier]
    net = ForwardGradient(blocks, auxiliaries, method)
    optimiser = torch.optim.AdamW(net.parameters(), lr=0.003)
    for _ in range(epochs):
        for batch in torch.randperm(len(labels)).split(64):
            net.backward(images[batch], labels[batch])
            optimiser.step()
    net.eval()
    with torch.no_grad():
        return 100 * float((net(test_images).argmax(1) == test_labels).double().mean())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--epochs", type=int, default=6)
    options = parser.parse_args()
    torch.set_num_threads(1)
    for name, method in METHODS.items():
        found = [accuracy(method, options.epochs, seed) for seed in range(options.seeds)]
        print(f"{name:<44} {statistics.mean(found):5.1f} ± {statistics.pstdev(found):.1f} %", flush=True)
