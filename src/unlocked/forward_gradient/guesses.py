"""Guesses: the directions onto which the target is projected (section 3.1 of the paper).

- `random`: new noise at every step (Baydin et al. 2022 in the weights, Ren et al. 2022 in the activities).
- `local`: the gradient of the block's own auxiliary loss.
- `ntk`: the same, with auxiliary nets that are re-initialised at every step.
- `fixed_ntk`: the same, with auxiliary nets that keep their initial weights.
- `global`: the global target itself, which makes the method backpropagation.
- `frozen`: no guess. Blocks keep their initial weights, except for the last one, which is trained with the classifier.
  This is a control.

A new guess only has to be registered:

    register(Guess("sign_local", "sign of local", "#E69F00", "head", lambda gradient: gradient.sign(),
                   trains_heads=True))
"""

from __future__ import annotations  # `inspect.signature` would not find torch's names

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

lazy import torch

from unlocked.errors import SettingError, choose
from unlocked.forward_gradient.targets import add_label_and_colour, list_common_checks
from unlocked.registry import check
lazy from unlocked.vision.models import fresh_weights, reinitialise_

if TYPE_CHECKING:  # `dataclass` would carry out a lazy import
    from torch import Tensor, nn

Draw = Callable[[Sequence[int], Any, Any], Any]  # (shape, dtype, device) -> tensor
SOURCES = ("noise", "head", "target", "nothing", "error")
DISTRIBUTIONS = ("gaussian", "rademacher")  # of noise; both have zero mean and unit covariance


def same(source: Tensor) -> Tensor:
    """Return the gradient or noise `source` unchanged. This is the default function of a guess."""
    return source


@dataclass(frozen=True)
class Block:
    """The block for which a guess is made.

    Attributes:
        index: Its number, from 0.
        outputs: A copy of its outputs, (N, ...).
        state: What the guess keeps for this block: tensors, numbers, and lists or dicts of them. It is empty at first,
            and saved with the net.
    """

    index: int
    outputs: Tensor
    state: dict[Any, Any]


@dataclass(frozen=True)
class Guess:
    """A guess, with everything that training, tables and figures need to know about it.

    Attributes:
        name: The name in settings: lower-case letters, digits and underscores.
        label: The name in tables and legends; by default `name`.
        colour: The colour in figures, as #RRGGBB; by default one is chosen.
        source: What `function` makes the guess from: `noise` (a random tensor in the space), `head` (the gradient of
            the auxiliary loss at the block's output, (N, ...)), `target` (the target there), `error` (the gradient of
            the net's loss at its logits) or `nothing` (blocks are not trained).
        function: Computes the guess from its source, in the shape of the noise or else of the block's output. It may
            keep or change what it is given. Further arguments with a default are its `options` (see `Method`).
        trains_heads: Whether the auxiliary nets are trained on their own loss.
        redrawn: Whether the auxiliary nets are re-initialised at every step.
        normalised: Whether the estimate is divided by the squared norm of the guess. Not needed for noise, where the
            estimate is unbiased without it.
        only_with: The only target that the guess can be combined with, or None if it works with all.
        takes_block: Whether `function` gets a `Block` as its second argument. The source `error` needs it.
        projected: Whether the target is projected on the guess. If not, the guess itself is the estimate.
    """

    name: str
    label: str = ""
    colour: str = ""
    source: str = "head"
    function: Callable[..., Tensor] = same
    trains_heads: bool = False
    redrawn: bool = False
    normalised: bool = True
    only_with: str | None = None
    takes_block: bool = False
    projected: bool = True


GUESSES: dict[str, Guess] = {}  # in order of registration
BUILT_IN: set[str] = set()  # built-in guesses; only others can be replaced, e.g. by running a notebook cell again


def register(guess: Guess) -> None:
    """Add a guess, or replace a custom guess of the same name.

    Args:
        guess: The guess to add.

    Raises:
        SettingError: If the name belongs to a built-in guess, or if the fields are invalid or contradict each other.
    """
    source = guess.source
    has_nets = guess.trains_heads or guess.redrawn
    check(
        "guess",
        guess.name,
        BUILT_IN or GUESSES,
        *list_common_checks(guess),
        (source not in SOURCES, f"needs as source one of {', '.join(SOURCES)}, not {source!r}"),
        (source != "head" and has_nets, f"comes from {source}: it has no auxiliary nets to train or redraw"),
        (source == "error" and not guess.takes_block, "comes from the error: it needs takes_block=True"),
        (guess.trains_heads and guess.redrawn, "cannot both train its auxiliary nets and redraw them"),
    )
    GUESSES[guess.name] = add_label_and_colour("guess", guess)


names = GUESSES.keys
get = GUESSES.__getitem__

register(Guess("random", "random", "#009E73", "noise", normalised=False))
register(Guess("local", "local", "#D55E00", "head", trains_heads=True))
register(Guess("ntk", "NTK", "#0072B2", "head", redrawn=True))
register(Guess("fixed_ntk", "fixed NTK", "#56B4E9", "head"))
register(Guess("global", "itself", "#000000", "target", only_with="global"))
register(Guess("frozen", "frozen blocks", "#999999", "nothing", only_with="global"))
BUILT_IN.update(GUESSES)


def make_noise_sampler(distribution: str = "gaussian", generator: torch.Generator | None = None) -> Draw:
    """Return a function that draws a tensor of `distribution` from `generator`, or from torch's global one if None."""
    if choose("distribution", distribution, DISTRIBUTIONS) == "gaussian":
        return lambda shape, dtype, device: torch.randn(*shape, generator=generator, dtype=dtype, device=device)

    def signs(shape: Sequence[int], dtype: torch.dtype, device: torch.device) -> Tensor:
        return torch.randint(0, 2, tuple(shape), generator=generator, dtype=dtype, device=device).mul_(2).sub_(1)

    return signs


def draw_like(draw: Draw, tensor: Tensor, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
    """Return noise for a tensor. If that is complex, real and imaginary parts are drawn as a last dimension of 2."""
    if not tensor.is_complex():
        return draw(shape, dtype.to_real(), tensor.device)
    return torch.complex(*draw((*shape, 2), tensor.dtype.to_real(), tensor.device).unbind(-1))


def redraw_(auxiliaries: Sequence[nn.Module], seed: int | None, *names: str | int, init: str = "default") -> None:
    """Re-initialise all auxiliary nets but the last (the classifier) in place. Redrawn guesses need this at every step.

    Args:
        auxiliaries: The K auxiliary nets.
        seed: The seed of the new weights; torch's global generators then keep their state. None: draw from those.
        *names: Further parts of the seed, such as the number of the step.
        init: How the weights are initialised, see `models.reinitialise_`.
    """
    for index, module in enumerate(list(auxiliaries)[:-1]):
        for layer in module.modules():
            if any(True for _ in layer.parameters(recurse=False)) and not hasattr(layer, "reset_parameters"):
                right = "cannot be drawn anew for the guess: give it a method reset_parameters(), or take fixed_ntk"
                raise SettingError("layer", type(layer).__name__, right)
        with fresh_weights(seed, "redraw", index, *names, parameters=module.parameters()):
            reinitialise_(module, init)
