"""A plugin with a guess: the larger half of the local gradient. See docs/own_method.md."""

from unlocked.forward_gradient.guesses import Guess, register


def sparsify(gradient, kept=0.5):
    """Take the auxiliary loss's gradient at a block's output, (N, C, H, W), and keep each sample's largest entries.

    `kept` is their share, and the setting `options.kept`.
    """
    sizes = gradient.abs().flatten(1)
    least = sizes.topk(round(kept * sizes.shape[1])).values[:, -1:]
    return gradient * (sizes >= least).view(gradient.shape)


register(Guess("sparse", label="sparse local guess", function=sparsify, source="head", trains_heads=True))
