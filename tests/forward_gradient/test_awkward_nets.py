"""Builds nets from awkward parts. In each mode and space, the estimate is the reference's, or refused with a cause."""

import copy
import itertools
import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.checkpoint import checkpoint

from forward_gradient.conftest import Around, generator, normal
from unlocked._utils.generators import GlobalGenerators
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, guesses, reference
from unlocked.forward_gradient.method import MODES

pytestmark = pytest.mark.filterwarnings("ignore:.*torch.jit.script")
INPUTS, LABELS = normal(5, 4), torch.arange(5) % 3
SPACES = {
    "activity": {"space": "activity"},
    "activity, averaged": {"space": "activity", "averaged": True},
    "weight": {"space": "weight"},
    "weight, per block": {"space": "weight", "per_block": True},
    "weight, per sample": {"space": "weight", "averaged": False},
}

# All parts map (N, 4) to (N, 4).


class Scaled(nn.Module):
    """Multiplies by a factor that differs from call to call: `draw(self)`."""

    def __init__(self, draw, source=None):
        super().__init__()
        self.draw = draw
        self.source = source
        self.calls = 0
        self.register_buffer("level", torch.ones(4))

    def forward(self, x):
        return x * (0.5 + torch.as_tensor(self.draw(self), dtype=x.dtype))


class Fixed(nn.Module):
    """Multiplies by the factor of a layer's first call. In the reference's net, it replaces that layer."""

    def __init__(self, layer):
        super().__init__()
        self.layer = layer
        self.factor = None

    def forward(self, x):
        if self.factor is None:
            self.factor = self.layer(torch.ones_like(x))
        return x * self.factor


class Gain(nn.Module):
    def __init__(self, use, dtype=torch.float64):
        super().__init__()
        self.use = use
        self.gain = nn.Parameter(torch.randn(4, dtype=dtype))

    def forward(self, x):
        return self.use(x, self.gain)


def count(layer):
    layer.calls += 1
    return 1 / layer.calls


def replace_level(layer):
    layer.level = 0.5 * layer.level
    return layer.level


def rounded(x):
    with torch.no_grad():
        gap = (4 * x).round() / 4 - x
    return x + gap


def rounded_in_place(x):
    x = x.clone()
    with torch.no_grad():
        x += x.round() - x
    return x


def times_own_column(x):
    with torch.no_grad():
        column = x[:, :1]  # a view
    return x * column


def times_gain_twice(x, gain):
    with torch.no_grad():
        constant = gain.cos()
    return x * gain * constant


def reverse_gradient(x):
    x = x.clone()
    if x.requires_grad:
        x.register_hook(torch.neg)
    return x


def hooked(register, hook):
    layer = nn.Linear(4, 4)
    getattr(layer, register)(hook)
    return nn.Sequential(layer, nn.Softplus())  # torch allows no in-place operation after a backward hook


class HiddenGenerator:
    def __init__(self):
        self.source = random.Random(0)

    def __call__(self, _):
        self.last = self.source.random()
        return self.last


PARTS = {
    "linear": lambda: nn.Linear(4, 4),
    "frozen": lambda: nn.Linear(4, 4).requires_grad_(False),
    "unused": lambda: Around(lambda x, _: x.sin(), nn.Linear(4, 4)),
    "used twice": lambda: Around(lambda x, layer: layer(layer(x).tanh()), nn.Linear(4, 4)),
    "shared": lambda: nn.Linear(4, 4),  # one for the whole net
    "in place": lambda: Around(lambda x: x.mul_(2).add_(1)),
    "checkpoint": lambda: Around(lambda x, layer: checkpoint(layer, x, use_reentrant=False), nn.Linear(4, 4)),
    "detach": lambda: Around(lambda x: x * x.detach().cos()),
    "no_grad": lambda: Around(rounded),
    "no_grad, in place": lambda: Around(rounded_in_place),
    "no_grad, view": lambda: Around(times_own_column),
    "no_grad, weight": lambda: Gain(times_gain_twice),
    "dropout": lambda: nn.Dropout(0.3),
    "torch": lambda: Scaled(lambda _: torch.rand(4)),
    "random": lambda: Scaled(lambda _: random.random()),
    "numpy": lambda: Scaled(lambda _: np.random.rand(4)),  # noqa: NPY002
    "own generator of torch": lambda: Scaled(lambda layer: torch.rand(4, generator=layer.source), generator()),
    "own generator of NumPy": lambda: Scaled(lambda layer: layer.source.random(4), np.random.default_rng(0)),
    "hidden generator": lambda: Scaled(HiddenGenerator()),
    "complex weights": lambda: Gain(lambda x, gain: torch.fft.ifft(torch.fft.fft(x) * gain).real, torch.complex128),
    "complex features": lambda: Around(lambda x: (torch.fft.fft(x) * (1 + 2j)).imag),
    "BatchNorm": lambda: nn.BatchNorm1d(4),
    "buffer": lambda: Scaled(lambda layer: layer.level.mul_(0.5)),
    "buffer, by data": lambda: Scaled(lambda layer: layer.level.data.mul_(0.5)),
    "buffer, replaced": lambda: Scaled(replace_level),
    "counter": lambda: Scaled(count),
    "forward hook": lambda: hooked("register_forward_hook", lambda _, __, outputs: outputs.sin()),
    "forward pre-hook": lambda: hooked("register_forward_pre_hook", lambda _, inputs: inputs[0].sin()),
    "backward hook": lambda: hooked("register_full_backward_hook", lambda _, found, __: (found[0] * 2,)),
    "gradient hook": lambda: Around(reverse_gradient),
}
# Finite differences see values alone, and these parts give the gradient another than the value's.
CHANGE_THE_GRADIENT = {name for name in PARTS if name.startswith(("detach", "no_grad", "backward", "gradient"))}


def list_causes(names, mode, space):
    """Return what a refusal may say for a net of these parts."""
    causes = {
        "at every call": "hidden generator" in names and mode != "projection",
        "backward hook": {"backward hook", "gradient hook"} & {*names} and mode == "forward_mode",
        "complex weights": "complex weights" in names and space == "weight, per sample",
    }
    return [cause for cause, applies in causes.items() if applies]


def build(names):
    """Return three blocks, which take the named parts in turn, and their auxiliary nets."""
    GlobalGenerators().seed(0)
    shared = PARTS["shared"]()
    parts = [shared if name == "shared" else PARTS[name]() for name in names]
    blocks = nn.ModuleList(nn.Sequential(nn.Linear(4, 4), *parts[k::3], nn.Tanh()) for k in range(3))
    return blocks.double(), nn.ModuleList(nn.Linear(4, 3) for _ in blocks).double()


def fix_factors(blocks):
    for block in blocks:
        for index, layer in enumerate(block):
            if isinstance(layer, (Scaled, nn.Dropout)):
                block[index] = Fixed(layer)


def list_states(blocks):
    return [(layer.calls, layer.level) for layer in blocks.modules() if isinstance(layer, Scaled)]


def make_method(target, guess, mode, **options):
    return Method(target, guess, mode=mode, **options, **{"step": 1e-6} if mode == "finite_differences" else {})


def assert_as_reference_or_refused(names, target, guess, mode, space):
    method = make_method(target, guess, mode, **SPACES[space])
    net = ForwardGradient(*build(names), method, noise=guesses.make_noise_sampler(generator=generator(1)))
    try:
        net.backward(INPUTS, LABELS)
    except SettingError as error:
        if not any(cause in str(error) for cause in list_causes(names, mode, space)):
            raise
        return
    generators_after = GlobalGenerators().get_state()
    blocks, auxiliaries = build(names)
    for layer, twin in zip(net.blocks.modules(), blocks.modules(), strict=True):
        if isinstance(getattr(layer, "draw", None), HiddenGenerator):  # in a block that no derivative goes through
            twin.draw = lambda _, value=layer.draw.last: value
    fix_factors(blocks)
    noise = guesses.make_noise_sampler(generator=generator(1))
    expected = reference.estimate(blocks, auxiliaries, INPUTS, LABELS, method, noise=noise)
    torch.testing.assert_close(net.last.gradients, expected, rtol=1e-5, atol=1e-7)
    torch.testing.assert_close(list_states(net.blocks), list_states(blocks))  # as after one pass
    assert not GlobalGenerators().has_drawn_since(generators_after)


def list_parts(mode):
    return [name for name in PARTS if mode != "finite_differences" or name not in CHANGE_THE_GRADIENT]


@pytest.mark.parametrize(("mode", "name"), [(mode, name) for mode in MODES for name in list_parts(mode)])
def test_each_part_in_all_blocks(name, mode):
    for guess, space in (("local", "activity, averaged"), ("random", "weight, per block")):
        assert_as_reference_or_refused(3 * [name], "global", guess, mode, space)


def check_drawn_nets(mode, space, seeds):
    for seed in seeds:
        draw = random.Random(f"{mode} {space} {seed}")
        names = draw.choices(list_parts(mode), k=5)
        target = draw.choice(["global", "global", "intermediate", "local"])
        guess = draw.choice(["random", "fixed_ntk"] if target == "global" else ["random"])
        try:
            assert_as_reference_or_refused(names, target, guess, mode, space)
        except Exception as error:
            error.add_note(f"{names}, {target}, {guess}")
            raise


@pytest.mark.parametrize(("mode", "space"), [*itertools.product(MODES, SPACES)])
def test_drawn_nets(mode, space):
    check_drawn_nets(mode, space, range(3))


@pytest.mark.long
@pytest.mark.parametrize(("mode", "space"), [*itertools.product(MODES, SPACES)])
def test_many_drawn_nets(mode, space):
    check_drawn_nets(mode, space, range(3, 100))


def estimate_whole(model, mode, loss=cross_entropy, **options):
    method = make_method("global", "random", mode, space="weight", per_block=True, **options)
    net = ForwardGradient(
        [copy.deepcopy(model)], [None], method, loss, guesses.make_noise_sampler(generator=generator(1))
    )
    for _ in range(2):  # the first batch is inspected, and the second is not
        GlobalGenerators().seed(1)
        net.backward(INPUTS, LABELS)
    return net.last.gradients, list_states(net)


@pytest.mark.parametrize("name", ["dropout", "random", "numpy", "own generator of torch", "buffer", "complex weights"])
def test_the_modes_agree_on_a_whole_net_with_a_random_loss(name):
    def loss(logits, labels):
        return cross_entropy(logits * (0.5 + random.random()), labels)

    model = nn.Sequential(*build(3 * [name])[0])
    exact, *others = (estimate_whole(model, mode, loss, tangents=2) for mode in MODES)
    torch.testing.assert_close(others, [exact, exact], rtol=1e-5, atol=1e-7)


def test_forward_mode_obeys_no_grad_in_a_loss():
    def focal_loss(logits, labels):
        losses = cross_entropy(logits, labels, reduction="none")
        with torch.no_grad():
            weights = 1 / losses**2
        return (weights * losses).mean()

    model = nn.Sequential(*build([])[0])
    torch.testing.assert_close(*(estimate_whole(model, mode, focal_loss) for mode in MODES[:2]))


def test_finite_differences_follow_the_value_through_a_detach():
    stopped, smooth = (nn.Sequential(*build(3 * ["detach"])[0]) for _ in range(2))
    for block in smooth:
        block[1].function = lambda x: x * x.cos()
    found = estimate_whole(stopped, "finite_differences")
    torch.testing.assert_close(found, estimate_whole(smooth, "projection"), rtol=1e-5, atol=1e-7)


@pytest.mark.parametrize("mode", MODES[1:])
def test_lazy_layers_draw_weights_of_their_own(mode):
    blocks = [nn.LazyLinear(4) for _ in range(2)]
    auxiliaries = [nn.Linear(4, 3) for _ in blocks]
    ForwardGradient(blocks, auxiliaries, Method("global", "local", mode=mode)).backward(INPUTS.float(), LABELS)
    assert not torch.equal(blocks[0].weight, blocks[1].weight)
    assert blocks[0].weight.grad.any()


@pytest.mark.parametrize("mode", MODES[1:])
def test_what_cannot_be_repeated_is_refused_before_anything_changes(mode):
    net = ForwardGradient(*build(["buffer", "hidden generator"]), Method("global", "local", mode=mode))
    with pytest.raises(SettingError, match="block 1"):
        net.backward(INPUTS, LABELS)
    assert net.blocks[0][1].level.tolist() == [1, 1, 1, 1]


@pytest.mark.parametrize("mode", MODES)
def test_a_random_layer_with_weights_is_refused_per_sample(mode):
    blocks, auxiliaries = build([])
    blocks[0].append(Gain(lambda x, gain: x * gain * random.random()))
    with pytest.raises(SettingError, match="Gain"):
        ForwardGradient(blocks, auxiliaries, Method("global", "local", "weight", averaged=False, mode=mode)).backward(
            INPUTS, LABELS
        )


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("space", ["weight", "activity"])
@pytest.mark.parametrize("guess", ["local", "random"])
def test_blocks_with_complex_outputs(guess, space, mode):
    torch.manual_seed(0)
    blocks = [Gain(torch.mul, torch.complex128), Gain(lambda x, gain: (x * gain).tanh(), torch.complex128)]
    auxiliaries = [Around(lambda x, layer: layer(x.abs() + x.imag), nn.Linear(4, 3).double()) for _ in blocks]
    method = make_method("global", guess, mode, space=space)
    noise, same_noise = (guesses.make_noise_sampler(generator=generator(1)) for _ in range(2))
    net = ForwardGradient(blocks, auxiliaries, method, noise=noise)
    net.backward(INPUTS, LABELS)
    expected = reference.estimate(blocks, auxiliaries, INPUTS, LABELS, method, noise=same_noise)
    torch.testing.assert_close(net.last.gradients, expected, rtol=1e-5, atol=1e-7)
    assert -1 <= net.measure(INPUTS, LABELS)["cosine", 0] <= 1


@pytest.mark.parametrize("distribution", guesses.DISTRIBUTIONS)
def test_random_guesses_for_complex_weights_are_unbiased(distribution):
    """This does not lean on the reference, which shares the inner product and the noise with the estimator."""
    torch.manual_seed(0)
    model = PARTS["complex weights"]()
    [gradient] = torch.autograd.grad(cross_entropy(model(INPUTS), LABELS), model.gain)
    method = Method("global", "random", "weight", tangents=2000, distribution=distribution)
    ForwardGradient([model], [None], method).backward(INPUTS, LABELS)
    assert (model.gain.grad - gradient).norm() < 0.15 * gradient.norm()  # 0.07 is expected
