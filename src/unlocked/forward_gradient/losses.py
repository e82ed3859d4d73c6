"""Losses for logits (N, tokens, classes), as models of Hugging Face and `heads.per_token` give them.

Labels are (N, tokens). Those of -100, as for padding, do not count.
"""

from torch import Tensor
from torch.nn.functional import cross_entropy, pad

from unlocked.forward_gradient.projection import upcast

IGNORED = -100  # the label that torch's cross-entropy ignores


def token_cross_entropy(logits: Tensor, labels: Tensor) -> Tensor:
    """Return the mean cross-entropy of the tokens' `logits` for their `labels`: tagging, masked language models."""
    return cross_entropy(upcast(logits).flatten(0, 1), labels.flatten())


def next_token_cross_entropy(logits: Tensor, labels: Tensor) -> Tensor:
    """Return the mean cross-entropy of the tokens' `logits` for the next tokens' `labels`: causal language models."""
    return token_cross_entropy(logits, pad(labels[:, 1:], (0, 1), value=IGNORED))
