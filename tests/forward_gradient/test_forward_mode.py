"""Tests that forward mode gives the same estimates as projection, and refuses what it cannot differentiate."""

import copy
import itertools
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
import torch
from torch import Tensor, nn
from torch.func import functional_call, jvp, vmap
from torch.nn import functional
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.utils._python_dispatch import TorchDispatchMode

from forward_gradient.conftest import (
    SPACES,
    Around,
    Net,
    assert_as_reference,
    assert_same,
    dense_net,
    generator,
    small_net,
)
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, forward_mode, jvp_rules, split
from unlocked.forward_gradient.jvp_rules import JvpRules
from unlocked.forward_gradient.memory import peak_bytes

CELLS = list(itertools.product(("global", "local"), ("random", "local", "ntk", "fixed_ntk"), SPACES))


def assert_agree(net: Net, *cell: Any, close: dict[str, float] | None = None, **more: Any) -> None:
    """Check that projection and forward mode give the same estimate with the same noise."""
    one, other = (net.estimate(*cell, mode=m, generator=generator(4), **more) for m in ("projection", "forward_mode"))
    assert_same(one.gradients, other.gradients, **(close or {}))
    assert_same(one.coefficients, other.coefficients, **(close or {}))
    torch.testing.assert_close(other.losses, one.losses)
    assert torch.equal(other.correct, one.correct)


@pytest.mark.parametrize("norm", ["batch", "group"])
@pytest.mark.parametrize(("target", "guess", "where"), CELLS)
def test_agrees_with_projection(norm: str, target: str, guess: str, where: tuple[str, bool]) -> None:
    noise = {"tangents": 2, "distribution": "rademacher"} if guess == "random" else {}
    assert_agree(small_net(norm, samples=4), target, guess, *where, **noise)


@pytest.mark.parametrize("mode", ["projection", "forward_mode"])
@pytest.mark.parametrize(("target", "guess"), [("global", "random"), ("global", "local"), ("local", "random")])
def test_one_coefficient_for_all_tensors_of_a_block(
    target: str, guess: str, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both modes agree with the reference, and forward mode needs only one Jacobian-vector product per block."""
    taken: list[object] = []
    monkeypatch.setattr(jvp_rules, "jvp", lambda *a: taken.append(a) or jvp(*a))
    net = small_net()
    found = assert_as_reference(net, Method(target, guess, "weight", per_block=True, mode=mode))
    assert len(taken) == (2 if mode == "forward_mode" else 0)
    for block in range(2):
        values = {float(c) for name, c in found.coefficients.items() if name.startswith(f"blocks.{block}.")}
        assert len(values) == 1
    apart = assert_as_reference(net, Method(target, guess, "weight"))
    assert not torch.equal(*(one.gradients["blocks.0.body.0.weight"] for one in (found, apart)))


@pytest.mark.parametrize("shape", [(4,), (4, 2, 3)])
def test_labels_that_a_loss_leaves_out_are_not_in_its_mean(shape: tuple[int, ...]) -> None:
    """Labels of -100 do not count in the mean, whether labels are classes or maps of classes."""
    scores = torch.randn(shape[0], 5, *shape[1:], generator=generator(0), dtype=torch.float64)
    labels = torch.randint(5, shape, generator=generator(1))
    labels[1:3] = -100
    each = forward_mode.compute_sample_losses(functional.cross_entropy, scores, labels)
    assert each.shape == (4,)
    torch.testing.assert_close(each.sum(), functional.cross_entropy(scores, labels))


@pytest.mark.parametrize(("space", "averaged"), SPACES)
def test_agrees_with_projection_in_single_precision(space: str, averaged: bool) -> None:
    net = small_net("batch", samples=8, dtype=torch.float32)
    assert_agree(net, "global", "local", space, averaged, close={"atol": 1e-5, "rtol": 1e-4})


@pytest.mark.parametrize("space", ["weight", "activity"])
@pytest.mark.parametrize("target", ["global", "local"])
def test_one_pass_is_taken_where_samples_do_not_interact(
    space: str, target: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without BatchNorm, or in evaluation mode, one pass is enough.

    With batch statistics, every sample needs its own.
    """
    apart: list[int] = []
    vmap = forward_mode.vmap
    monkeypatch.setattr(forward_mode, "CHUNK", 4)
    monkeypatch.setattr(
        forward_mode, "vmap", lambda *a, chunk_size: apart.append(chunk_size) or vmap(*a, chunk_size=chunk_size)
    )
    net = small_net("batch")
    other = small_net("group")
    net.estimate("global", "local", update_statistics=True)
    for case, training in ((net, True), (net, False), (other, True)):
        case.whole().train(training)
        apart.clear()
        assert_agree(case, target, "random", space, False)
        assert bool(apart) == (case is net and training)


def test_a_backward_hook_is_refused() -> None:
    net = small_net("batch")
    handle = net.blocks[1].register_full_backward_hook(lambda *_: None)
    with pytest.raises(SettingError, match="backward hook"):
        assert_agree(net, "global", "local")
    handle.remove()
    assert_agree(net, "global", "local")


def test_the_target_is_never_formed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every backward pass in forward mode stays inside one block or one auxiliary net."""
    net = small_net("batch")
    seen: list[bool] = []
    grad = torch.autograd.grad

    def spy(outputs: torch.Tensor, inputs: list, *rest: object, **more: object) -> object:
        first = {id(p) for p in net.blocks[0].parameters()}
        seen.append(outputs.dim() == 0 and any(id(tensor) in first for tensor in inputs))
        return grad(outputs, inputs, *rest, **more)

    monkeypatch.setattr(torch.autograd, "grad", spy)
    net.estimate("global", "random", "weight", True, mode="forward_mode")
    assert seen
    assert not any(seen)


class Calls(TorchDispatchMode):
    """Counts the operations that torch executes."""

    def __init__(self) -> None:
        super().__init__()
        self.names: Counter[str] = Counter()

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        self.names[function.name()] += 1
        return function(*arguments, **named or {})


SOME = [m for count in (1, 2, 3) for m in itertools.combinations(range(3), count)]


def assert_moves_as_torch_says(function: Callable[..., Tensor], values: list[Tensor], moving: tuple[int, ...]) -> Calls:
    """Compare the forward derivatives of `JvpRules` with torch's, along the inputs with the indices `moving`.

    They are compared for one tangent and for two at once. Returns the operations executed for one tangent.
    """
    along = [torch.randn(2, *values[k].shape, generator=generator(k), dtype=torch.float64) for k in moving]

    def moved(*inputs: Tensor) -> Tensor:
        return function(*(dict(zip(moving, inputs, strict=True)).get(k, value) for k, value in enumerate(values)))

    def slope(*directions: Tensor) -> tuple[Tensor, Tensor]:
        return jvp(moved, tuple(values[k] for k in moving), directions)

    wanted = vmap(slope)(*along)
    with Calls() as calls, JvpRules():
        torch.testing.assert_close(slope(*(one[0] for one in along)), tuple(one[0] for one in wanted))
    with JvpRules():
        torch.testing.assert_close(vmap(slope)(*along), wanted)
    return calls


@pytest.mark.parametrize("shape", [(6, 3), (4, 3, 5), (4, 3, 5, 2), (4, 3, 2, 2, 2)])
@pytest.mark.parametrize("moving", SOME)
def test_batch_norm_moves_as_torch_says(shape: tuple[int, ...], moving: tuple[int, ...]) -> None:
    """The derivatives along inputs, weight and bias are correct, and the first takes a single kernel."""
    values = [torch.randn(one, generator=generator(0), dtype=torch.float64) for one in (shape, 3, 3)]

    def normalised(inputs: Tensor, *affine: Tensor) -> Tensor:
        return functional.batch_norm(inputs, None, None, *affine, training=True, eps=1e-3)

    calls = assert_moves_as_torch_says(normalised, values, moving)
    assert calls.names["aten::native_batch_norm_backward"] == (0 in moving)


@pytest.mark.parametrize("sizes", [(5,), (5, 4), (4, 3, 3)])
@pytest.mark.parametrize("moving", SOME)
@pytest.mark.parametrize("options", [{}, {"stride": 2, "padding": 1, "groups": 2}, {"padding": "same", "dilation": 2}])
def test_a_convolution_moves_as_torch_says(
    sizes: tuple[int, ...], moving: tuple[int, ...], options: dict[str, Any]
) -> None:
    """The derivatives along inputs, kernel and bias are correct, without convolutions of tangents that are zero."""
    name = f"conv{len(sizes)}d"
    kernel = [2] * len(sizes)
    shapes = ((3, 4, *sizes), (6, 4 // options.get("groups", 1), *kernel), (6,))
    values = [torch.randn(one, generator=generator(0), dtype=torch.float64) for one in shapes]

    def convolved(*inputs: Tensor) -> Tensor:
        return getattr(functional, name)(*inputs, **options)

    calls = assert_moves_as_torch_says(convolved, values, moving)
    assert calls.names["aten::convolution"] == 1 + len({*moving} - {2})


def test_other_batch_norms_are_torch_s_own() -> None:
    """Results are also the same without weights, and with running statistics, for which torch's function is used."""
    images = torch.randn(4, 3, 2, 2, generator=generator(0), dtype=torch.float64)
    for layer in (
        nn.BatchNorm2d(3, affine=False, track_running_stats=False),
        nn.BatchNorm2d(3),
        nn.BatchNorm2d(3).eval(),
    ):
        own = copy.deepcopy(layer.double())
        other = copy.deepcopy(layer.double())
        with JvpRules():
            found = own(images)
        torch.testing.assert_close(found, other(images))
        torch.testing.assert_close(own.state_dict(), other.state_dict())


def test_a_batch_of_ignored_labels_has_no_slope():
    def losses(logits):
        return forward_mode.compute_sample_losses(functional.cross_entropy, logits, torch.full((2,), -100))

    assert jvp_rules.compute_jvp(losses, torch.ones(2, 3), torch.eye(2, 3)).tolist() == [0, 0]


CLASSIC = Method("global", "random", "weight", per_block=True, mode="forward_mode")


def build_deep(kind: str, depth: int) -> tuple[nn.Sequential, Tensor]:
    """Return a net and a batch, whose activations (or for `wide` its weights) take most of the memory."""
    torch.manual_seed(0)
    if kind == "attention":
        layers = [nn.TransformerEncoderLayer(8, 2, 32, 0, batch_first=True) for _ in range(depth)]
        return nn.Sequential(*layers, nn.Flatten(), nn.Linear(128, 3)), torch.randn(256, 16, 8)
    width, samples = (128, 4) if kind == "wide" else (8, 4096)
    layers = [nn.Sequential(nn.Linear(width, width), nn.Tanh()) for _ in range(depth)]
    return nn.Sequential(*layers, nn.Identity(), nn.Linear(width, 3)), torch.randn(samples, width)


@pytest.mark.parametrize("kind", ["dense", "wide", "attention"])
@pytest.mark.parametrize("depth", [2, 8])
def test_the_classic_forward_gradient_needs_the_memory_of_a_plain_product(kind: str, depth: int) -> None:
    model, inputs = build_deep(kind, depth)
    labels = torch.arange(len(inputs)) % 3
    plain = []

    def loss(weights: dict[str, Tensor]) -> Tensor:
        return functional.cross_entropy(functional_call(model, weights, (inputs,)), labels)

    def step_plainly() -> None:
        weights = {name: parameter.detach() for name, parameter in model.named_parameters()}
        noise = {name: torch.randn_like(weight) for name, weight in weights.items()}
        with sdpa_kernel(SDPBackend.MATH):
            slope = jvp(loss, (weights,), (noise,))[1]
        plain.extend(slope * direction for direction in noise.values())

    net = ForwardGradient([model], [None], CLASSIC)
    peaks = []
    for step in (step_plainly, lambda: net.backward(inputs, labels)):
        torch.manual_seed(1)
        peaks.append(peak_bytes(step))
    torch.testing.assert_close([parameter.grad for parameter in model.parameters()], plain, rtol=1e-3, atol=1e-5)
    assert peaks[1] < 1.2 * peaks[0]


def test_the_memory_of_blocks_does_not_grow_with_their_number_or_depth() -> None:
    peaks = []
    for depth, at in ((3, [1, 2, 3]), (7, [*range(1, 8)]), (9, [4, 8, 9])):
        model, inputs = build_deep("dense", depth)
        blocks, classifier = split(model, at)
        net = ForwardGradient(blocks, [*[None] * (len(at) - 1), classifier], CLASSIC)
        peaks.append(peak_bytes(partial(net.backward, inputs, torch.arange(len(inputs)) % 3)))
    assert max(peaks) < 1.3 * peaks[0]


@pytest.mark.parametrize(
    ("auxiliary", "method", "named"),
    [(nn.Linear(4, 3), CLASSIC, "backpropagation"), (None, Method("global", "local"), "auxiliaries")],
)
def test_a_single_block_is_refused_where_it_has_no_estimate(
    auxiliary: nn.Module | None, method: Method, named: str
) -> None:
    with pytest.raises(SettingError, match=named):
        ForwardGradient([nn.Linear(4, 4)], [auxiliary], method).backward(torch.ones(3, 4), torch.arange(3))


@pytest.mark.parametrize("mode", ["forward_mode", "finite_differences"])
def test_a_classifier_may_return_its_logits_as_hugging_face_does(mode: str) -> None:
    class Outputs(dict):
        logits = property(lambda self: self["logits"])

    net = dense_net(nn.Linear(4, 4), nn.Linear(4, 4))
    net.auxiliaries[-1] = Around(lambda x, layer: Outputs(logits=layer(x)), net.auxiliaries[-1])
    gradients = (net.estimate("global", "local", mode=name).gradients for name in (mode, "projection"))
    assert_same(*gradients, atol=1e-6, rtol=1e-5)
