"""`Method` describes a gradient estimator by its target, guess, space and options."""

from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from unlocked.errors import SettingError, choose
from unlocked.forward_gradient import guesses, targets
from unlocked.options import check_options, read_defaults
from unlocked.settings import Rule, Settings, setting

SPACES = ("weight", "activity")
MODES = ("projection", "forward_mode", "finite_differences")
CUTOFFS = ("rounding", "released")
PRECISIONS = ("float32", "bfloat16", "bfloat16_backward")  # as the parameters, autocast, or only in backward passes


@dataclass(frozen=True)
class Method(Settings):
    """A gradient estimator: a combination of target, guess and space, which is checked when it is created.

    `Method("global", "global")` is backpropagation, and `Method("local", "local")` is local learning.

    In forward mode and with finite differences, later blocks run several times for one estimate:

    - All of these passes draw the same random numbers, those of `mode="projection"` with the same seed, and start from
      the same buffers. A net whose passes differ all the same is refused on the first batch.
    - Finite differences only see values: `detach`, `no_grad` and backward hooks have no effect on them.
    - In forward mode, attention and recurrent layers use plain operations, the only ones with such derivatives. A net
      with recurrent layers runs without cuDNN.
    - One coefficient per sample takes one Jacobian-vector product per sample if samples depend on each other (BatchNorm
      in training mode, predsim) or if the loss is not a mean from `torch.nn.functional`. `RReLU` is refused in this
      case.
    - `per_block` takes one Jacobian-vector product per block; with `span`, each direction costs as much as a guess.

    Args:
        target: The gradient to follow: `global` (of the net's loss), `local` (of the block's own loss),
            `intermediate` (of the next block's loss) or a custom target.
        guess: The direction onto which the target is projected: a name from `guesses`, such as `local` or `random`.
        space: Where both live: `activity` (a block's output, eq. 5) or `weight` (its weights, eq. 4).
        averaged: Use one coefficient per tensor instead of one per sample. By default True only for `weight`.
        per_block: Use one coefficient for all tensors of a block. Only in the weights, with averaged coefficients.
        mode: How <T, G> is computed: `projection` backpropagates the target, `forward_mode` uses Jacobian-vector
            products, and `finite_differences` two plain forward passes in place of each.
        step: How far finite differences move to either side: this multiple of a random guess, this length along others.
        normalise: Divide by the squared norm of the guess. None: as the guess specifies, i.e. not for noise.
        tangents: The number of random guesses to average over.
        distribution: The distribution of random guesses: `gaussian` or `rademacher`.
        span: Project every sample's target on the span of all guesses of the batch, instead of on its own guess. Only
            in the activities. It is an orthogonal projection, so with noise the estimate is shorter than the target.
        span_cutoff: The span loses only `rounding` errors, or also its weak directions, as in the `released` code.
        options: Arguments for the function of a custom guess or target, such as `{"power": 0.5}`. Each must have a
            default there, and the type of that default.

    Raises:
        SettingError: If a value is unknown or the combination cannot work.
    """

    target: str = field(metadata={"rule": Rule("gradient to follow", names=targets.names)})
    guess: str = field(metadata={"rule": Rule("direction on which the target is projected", names=guesses.names)})
    space: str = setting("activity", "space of target and guess: a block's weights or its output", names=SPACES)
    _: KW_ONLY
    averaged: bool | None = setting(
        None, "scale the guess by one coefficient per tensor, not per sample; null: only if space = weight"
    )
    per_block: bool = setting(
        False, "scale the guess by one coefficient per block; needs space = weight, averaged = true"
    )
    mode: str = setting(
        "projection",
        "the product of target and guess: by backpropagation, Jacobian-vector products or two forward passes",
        names=MODES,
    )
    step: float = setting(1e-3, "how far finite differences move to either side", above=0)
    normalise: bool | None = setting(
        None, "whether to divide by the guess's squared norm; null: as the guess specifies"
    )
    tangents: int = setting(1, "number of random guesses that are averaged", least=1)
    distribution: str = setting("gaussian", "distribution of random guesses", names=guesses.DISTRIBUTIONS)
    span: bool = setting(False, "project every sample's target on the span of the batch's guesses; needs activity")
    span_cutoff: str = setting("rounding", "which directions the span loses", names=CUTOFFS)
    options: dict[str, Any] | None = field(default=None, hash=False)

    def check(self) -> None:
        if self.options:
            self._check_options(self.options)
        only_target = self.of_guess.only_with
        source = self.of_guess.source
        self.refuse_unless(
            only_target in (None, self.target), "guess", f"requires target = {only_target!r}, not {self.target!r}"
        )
        right = f"must be 1 with guess = {self.guess}; several need guess = random"
        self.refuse_unless(self.tangents == 1 or source == "noise", "tangents", right)
        right = "needs space = weight and averaged = true: else a block has one tensor, or a coefficient per sample"
        self.refuse_unless(not self.per_block or (self.space == "weight" and self.is_averaged), "per_block", right)
        self.refuse_idle("span_cutoff", self.span, "span = true")
        self.refuse_idle("step", self.mode == "finite_differences", "mode = finite_differences")
        if self.span:
            self.refuse_unless(self.of_guess.projected, "span", f"is a projection, which {self.guess} does without")
            self.refuse_idle("span", self.space == "activity", "space = activity, where samples have guesses")
            self.refuse_unless(not self.averaged, "span", "needs averaged = false: every sample has its coefficients")
            self.refuse_unless(self.normalise is not False, "span", "is an orthogonal projection: leave out normalise")
        if self.mode != "projection":
            right = f"never forms the {self.target} target, so it cannot be the guess"
            self.refuse_unless(source != "target", "mode", right)
            self.refuse_unless(source != "error", "mode", "makes its guesses before there is an error; take projection")
            right = f"follows a loss, and the target {self.target} is the gradient of none; take projection"
            self.refuse_unless(self.of_target.loss is not None, "mode", right)

    def _check_options(self, options: dict[str, Any]) -> None:
        of_guess, of_target = self._read_defaults("guess"), self._read_defaults("target")
        owner = f"the guess {self.guess} with the target {self.target}"
        object.__setattr__(self, "options", check_options(options, of_guess | of_target, owner))
        for name in options.keys() & of_guess.keys() & of_target.keys():
            right = f"is taken by both the guess {self.guess} and the target {self.target}: rename it in one of them"
            raise SettingError(f"options.{name}", options[name], right)

    def _read_defaults(self, kind: str) -> dict[str, Any]:
        if kind == "guess":
            return read_defaults(self.of_guess.function, 2 if self.of_guess.takes_block else 1)
        return read_defaults(self.of_target.function, 3 if self.of_target.uses_next else 2)

    def select_options(self, kind: str) -> dict[str, Any]:
        """Return the options that the function of the `guess`, or of the `target`, takes."""
        return {name: value for name, value in (self.options or {}).items() if name in self._read_defaults(kind)}

    def check_precision(self, precision: str) -> None:
        """Raise `SettingError` if the method does not support this precision."""
        if choose("precision", precision, PRECISIONS) != "float32" and self.mode != "projection":
            raise SettingError("precision", precision, f"must be float32 with {self.mode}, which is to be exact")

    @property
    def of_guess(self) -> guesses.Guess:
        return guesses.get(self.guess)

    @property
    def of_target(self) -> targets.Target:
        return targets.get(self.target)

    @property
    def is_averaged(self) -> bool:
        return self.space == "weight" if self.averaged is None else self.averaged

    @property
    def is_normalised(self) -> bool:
        return self.of_guess.normalised or self.span if self.normalise is None else self.normalise

    @property
    def is_projected(self) -> bool:
        """Whether the estimate is a projection of the target, so that space, coefficients and mode matter.

        It is not if the guess is the target itself (unless `normalise` is false), or if the blocks are frozen.
        """
        guess = self.of_guess
        if not self.trains_blocks:
            return False
        from_own_head = guess.source == "head" and guess.trains_heads and self.of_target.loss == "head"
        is_target = guess.function is guesses.same and (guess.source == "target" or from_own_head)
        return not (is_target and self.is_normalised)

    @property
    def trains_blocks(self) -> bool:
        """Whether all blocks learn; the last one always does."""
        return self.of_guess.source != "nothing"

    @property
    def trains_auxiliaries(self) -> bool:
        """Whether all auxiliary nets learn; the classifier always does."""
        return self.of_target.trains_heads or self.of_guess.trains_heads

    @property
    def has_guess_nets(self) -> bool:
        """Whether the guess needs separate, untrained nets because the auxiliary nets are trained for the target."""
        return self.of_target.trains_heads and self.of_guess.source == "head" and not self.of_guess.trains_heads

    @property
    def label(self) -> str:
        """Name in tables and legends, e.g. `backpropagation`, `local learning`, `frozen blocks` or `NTK guess`."""
        if self.is_projected:
            return f"{self.of_guess.label} guess"
        if not self.trains_blocks:
            return self.of_guess.label
        return self.of_target.exact or f"{self.target} target"

    @property
    def colour(self) -> str:
        """Colour in figures that distinguish methods by colour."""
        return (self.of_guess if self.is_projected or not self.trains_blocks else self.of_target).colour
