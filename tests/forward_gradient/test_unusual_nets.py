"""Tests that unusual nets get a correct estimate, or a clear error."""

import copy
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import prune, spectral_norm, weight_norm

from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, estimate, heads, projection, reference, split

PER_SAMPLE = Method("global", "local", "weight", averaged=False)


def batch(samples: int = 8) -> tuple[Tensor, Tensor]:
    torch.manual_seed(0)
    return torch.randn(samples, 6), torch.arange(samples) % 4


def estimated(model: nn.Sequential, at: list[int], method: Method, inputs: Tensor, labels: Tensor) -> ForwardGradient:
    """Return the model as a `ForwardGradient` after one estimate."""
    blocks, classifier = split(model, at=at)
    net = ForwardGradient(blocks, [*heads.linear(heads.shapes(blocks, inputs), 4), classifier], method)
    net.backward(inputs, labels)
    return net


class Encoder(nn.Linear):
    def forward(self, inputs: Tensor) -> Tensor:
        self.features = super().forward(inputs)
        return self.features


class Reader(nn.Linear):
    """Adds what the function `read` returns, which may come from another block."""

    def __init__(self, read: Callable[[], Tensor]) -> None:
        super().__init__(8, 8)
        self.read = read

    def forward(self, inputs: Tensor) -> Tensor:
        return super().forward(inputs) + self.read()


@pytest.mark.parametrize(
    ("read", "is_lost"),
    [
        (lambda encoder: encoder.features, True),
        (lambda encoder: encoder.weight.sum(), True),
        (lambda encoder: encoder.features.detach(), False),
        (lambda encoder: encoder.features > 0, False),
    ],
)
def test_a_gradient_that_is_lost_is_refused(read: Callable[[Encoder], Tensor], is_lost: bool) -> None:
    """A block may read features or weights of an earlier one only if they are detached."""
    encoder = Encoder(6, 8)
    model = nn.Sequential(encoder, Reader(lambda: read(encoder)), nn.Linear(8, 4))
    with pytest.raises(SettingError, match="block 1") if is_lost else nullcontext():
        assert estimated(model, [1, 2], Method("global", "global"), *batch()).last.losses.isfinite().all()


def doubled(layer: nn.Module) -> nn.Module:
    layer.register_forward_pre_hook(lambda _, given: (2 * given[0],))
    layer.register_forward_hook(lambda _, given, outputs: outputs.tanh() * 2)
    return layer


@pytest.mark.parametrize("mode", ["projection", "forward_mode"])
@pytest.mark.parametrize("layer", [lambda: nn.Linear(6, 8), lambda: nn.Sequential(nn.Linear(6, 8), nn.LayerNorm(8))])
def test_hooks_that_change_inputs_and_outputs(layer: Callable[[], nn.Module], mode: str) -> None:
    """With a coefficient per sample and tensor, the estimate equals that of a plain loop over samples."""
    inputs, labels = batch()
    first = layer()
    last = nn.Linear(8, 5)
    auxiliary = nn.Linear(8, 4)
    classifier = nn.Linear(5, 4)
    for own in (one for one in first.modules() if not isinstance(one, nn.Sequential)):
        doubled(own)
    method = Method("global", "local", "weight", averaged=False, mode=mode)
    net = ForwardGradient([first, last], [auxiliary, classifier], method)
    net.backward(inputs, labels)
    obvious = reference.estimate(net.blocks, net.auxiliaries, inputs, labels, method)
    for name, parameter in first.named_parameters():
        expected = torch.zeros_like(parameter)
        for one, label in zip(inputs.split(1), labels.split(1), strict=True):
            features = first(one)
            scores = classifier(last(features)), auxiliary(features)
            target, guess = (
                torch.autograd.grad(cross_entropy(own, label) / 8, parameter, retain_graph=True)[0] for own in scores
            )
            expected += (target * guess).sum() / guess.square().sum() * guess
        torch.testing.assert_close(parameter.grad, expected)
        torch.testing.assert_close(obvious[f"blocks.0.{name}"], expected)


def test_layers_that_work_in_place() -> None:
    """The estimator and its reference give the same results as without in-place layers."""
    (inputs, labels) = batch()
    layers = [nn.Linear(6, 8), nn.Linear(8, 8), nn.Linear(8, 4), nn.Linear(8, 4)]
    found = []
    for inplace in (False, True):
        blocks = [nn.Sequential(layers[0], nn.ReLU(inplace)), layers[1]]
        found += [one(blocks, layers[2:], inputs, labels, PER_SAMPLE) for one in (estimate, reference.estimate)]
    for other in (found[0].gradients, found[1], found[2].gradients):
        torch.testing.assert_close(other, found[3])


class Scale(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.ones(8))

    def forward(self, inputs: Tensor, power: int = 1) -> Tensor:
        return inputs * self.weight**power


class Around(nn.Module):
    """Uses a layer by calling the function `use`."""

    def __init__(self, layer: nn.Module, use: Callable[[nn.Module, Tensor], Tensor]) -> None:
        super().__init__()
        self.layer = layer
        self.use = use

    def forward(self, inputs: Tensor) -> Tensor:
        return self.use(self.layer, inputs)


def places(embedding: nn.Module, inputs: Tensor) -> Tensor:
    """Add the same features to all samples."""
    return inputs + embedding(torch.zeros(1, dtype=torch.long))


def outside(layer: nn.Module, inputs: Tensor) -> Tensor:
    """Use the layer's weight without calling the layer, as the attention of torchvision's Swin does."""
    return nn.functional.linear(inputs, layer.weight)


def folded(layer: nn.Module, inputs: Tensor) -> Tensor:
    """Call the layer with the tokens of all samples as separate rows."""
    return layer(inputs.reshape(-1, 4)).reshape(inputs.shape)


@pytest.mark.parametrize(
    ("layer", "word"),
    [
        (lambda: prune.random_unstructured(nn.Linear(8, 8), "weight", 0.5), "pruning"),
        (lambda: spectral_norm(nn.Linear(8, 8)), "spectral norm"),
        (lambda: weight_norm(nn.Linear(8, 8)), "weight or spectral norm"),
        (lambda: nn.Embedding(20, 8, sparse=True), "sparse gradients"),
        (lambda: nn.Embedding(20, 8, max_norm=1.0), "max_norm"),
        (lambda: Around(Scale(), lambda layer, inputs: layer(inputs, power=2)), "must take and give one tensor"),
        (lambda: Around(nn.Linear(8, 8, bias=False), outside), "own forward pass, .* take averaged, or activity"),
        (lambda: Around(nn.Embedding(3, 8), places), r"is given \(1,\) for 8 samples"),
        (lambda: Around(nn.Linear(4, 4), folded), r"is given \(16, 4\) for 8 samples"),
    ],
)
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_refuses_samples_of_what_it_does_not_know(layer: Callable[[], nn.Module], word: str) -> None:
    """A one-line error is raised instead of computing wrong coefficients."""
    first = layer()
    labels = torch.arange(8) % 4
    inputs = torch.arange(8) if isinstance(first, nn.Embedding) else torch.randn(8, 8)
    with pytest.raises(SettingError, match=word) as refusal:
        estimated(nn.Sequential(first, nn.Tanh(), nn.Linear(8, 8), nn.Linear(8, 4)), [2, 3], PER_SAMPLE, inputs, labels)
    assert "\n" not in str(refusal.value)


def test_a_block_without_parameters_has_no_coefficient() -> None:
    model = nn.Sequential(nn.Flatten(), nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 8), nn.Linear(8, 4))
    net = estimated(model, [1, 3, 4], Method("global", "random", "weight", per_block=True), *batch())
    assert net.last is not None
    assert {name.split(".")[1] for name in net.last.coefficients} == {"1"}


class Centre(nn.Module):
    """Subtracts a running mean, which it updates, and applies dropout."""

    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("mean", torch.zeros(8))

    def forward(self, inputs: Tensor) -> Tensor:
        self.mean.lerp_(inputs.detach().mean(0), 0.1)
        return nn.functional.dropout(inputs - self.mean)


def test_asking_for_shapes_changes_nothing() -> None:
    blocks = [nn.Linear(6, 8), Centre(), nn.Linear(8, 8)]
    (inputs, _) = batch()
    drawn = torch.get_rng_state()
    assert heads.shapes(blocks, inputs) == [(8,), (8,)]
    assert not blocks[1].mean.any()
    assert torch.equal(torch.get_rng_state(), drawn)


def test_forward_mode_moves_a_buffer_once() -> None:
    model = nn.Sequential(nn.Linear(6, 8), Centre(), nn.Linear(8, 8), Centre(), nn.Linear(8, 4))
    models = [copy.deepcopy(model) for _ in range(2)]
    for one, mode in zip(models, ("projection", "forward_mode"), strict=True):
        torch.manual_seed(0)
        estimated(one, [2, 4], Method("global", "local", mode=mode), *batch())
    torch.testing.assert_close(*((one.state_dict(), [p.grad for p in one.parameters()]) for one in models))
    assert models[1][3].mean.any()


def test_small_guesses_in_float16() -> None:
    """The squares of these guesses are 0 in float16. The projection must still be that of float32."""
    target = torch.randn(4, 5).half()
    guess = 1e-4 * torch.rand(4, 5).half()
    for per_sample in (True, False):
        found = projection.project(target, guess, per_sample=per_sample)
        assert found.dtype == torch.float16
        torch.testing.assert_close(
            found.float(),
            projection.project(target.float(), guess.float(), per_sample=per_sample),
            rtol=2e-3,
            atol=1e-4,
        )


def test_refuses_inputs_of_another_type() -> None:
    model = nn.Sequential(nn.Linear(6, 8), nn.Linear(8, 8), nn.Linear(8, 4)).bfloat16()
    with pytest.raises(SettingError, match=r"parameters in torch\.bfloat16 and is given torch\.float32"):
        estimated(model, [1, 2], Method("global", "local"), *batch())


@pytest.mark.parametrize("mode", ["projection", "forward_mode"])
def test_labels_are_what_the_loss_takes(mode: str) -> None:
    """An example is mixup's pair of classes, which is equivalent to soft labels."""

    def mixed(scores: Tensor, labels: tuple[Tensor, Tensor, float]) -> Tensor:
        one, other, share = labels
        return share * cross_entropy(scores, one) + (1 - share) * cross_entropy(scores, other)

    (inputs, one) = batch()
    blocks = [nn.Linear(6, 8), nn.Linear(8, 8)]
    auxiliaries = [nn.Linear(8, 4), nn.Linear(8, 4)]
    other = one.flip(0)
    method = Method("global", "local", mode=mode)
    soft = 0.3 * nn.functional.one_hot(one, 4) + 0.7 * nn.functional.one_hot(other, 4)
    found = []
    for loss, labels in ((mixed, (one, other, 0.3)), (cross_entropy, soft)):
        net = ForwardGradient(blocks, auxiliaries, method, loss)
        net.backward(inputs, labels)
        found.append([parameter.grad for parameter in net.parameters()])
    torch.testing.assert_close(*found)


def test_refuses_scores_that_are_no_tensor() -> None:
    class Scores(nn.Linear):
        def forward(self, inputs: Tensor) -> dict[str, Tensor]:  # as heads of transformers do
            return {"logits": super().forward(inputs)}

    net = ForwardGradient([nn.Linear(6, 8)], [Scores(8, 4)], Method("global", "global"))
    with pytest.raises(SettingError, match="auxiliary = 'Scores': gives a dict: it must give one tensor, so wrap it"):
        net.backward(*batch())


class Tempered(nn.Module):
    """A loss with a trainable temperature."""

    def __init__(self) -> None:
        super().__init__()
        self.inverse = nn.Parameter(torch.ones(()))

    def forward(self, scores: Tensor, labels: Tensor) -> Tensor:
        return cross_entropy(scores * self.inverse, labels)


def test_a_loss_with_parameters_learns() -> None:
    (inputs, labels) = batch()
    loss = Tempered()
    blocks = [nn.Linear(6, 8), nn.Linear(8, 8)]
    auxiliaries = [nn.Linear(8, 4), nn.Linear(8, 4)]
    net: Any = ForwardGradient(blocks, auxiliaries, Method("global", "local"), loss)
    net.backward(inputs, labels)
    [expected] = torch.autograd.grad(loss(net(inputs), labels), [loss.inverse])
    torch.testing.assert_close(loss.inverse.grad, expected)


def test_a_loss_that_knows_the_net_counts_nothing_twice() -> None:
    """If a loss contains the net's modules, their gradients are not added twice.

    A module that it does not use has none.
    """
    (inputs, labels) = batch()
    blocks = [nn.Linear(6, 8), nn.Linear(8, 8)]
    loss = Tempered()
    classifier = nn.Linear(8, 4)
    loss.parts = nn.ModuleList([*blocks, classifier, unused := nn.Linear(2, 2)])
    net: Any = ForwardGradient(blocks, [nn.Linear(8, 4), classifier], Method("global", "global"), loss)
    net.backward(inputs, labels)
    expected = torch.autograd.grad(loss(net(inputs), labels), [classifier.weight, blocks[0].weight])
    for found, right in zip((classifier.weight.grad, blocks[0].weight.grad), expected, strict=True):
        torch.testing.assert_close(found, right)
    assert unused.weight.grad is None


def test_a_forward_of_its_own_that_cannot_be_traced_is_refused() -> None:
    class Net(nn.Sequential):
        def forward(self, inputs: Tensor) -> Tensor:
            return super().forward(torch.from_numpy(inputs.numpy() / 255))

    with pytest.raises(SettingError, match="cannot be traced"):
        split(Net(nn.Linear(6, 8), nn.Linear(8, 4)), at=1)


@pytest.mark.parametrize("mode", ["projection", "forward_mode", "finite_differences"])
def test_a_penalty_on_the_weights_within_the_loss_is_refused(mode):
    blocks, auxiliaries = [nn.Linear(4, 4), nn.Linear(4, 4)], [nn.Linear(4, 3), nn.Linear(4, 3)]

    def penalised(logits, labels):
        return nn.functional.cross_entropy(logits, labels) + blocks[0].weight.square().sum()

    net = ForwardGradient(blocks, auxiliaries, Method("global", "random", "weight", mode=mode), loss=penalised)
    with pytest.raises(SettingError, match="penalised"):
        net.backward(torch.randn(6, 4), torch.arange(6) % 3)
    blocks[0].weight.requires_grad_(False)
    net.backward(torch.randn(6, 4), torch.arange(6) % 3)
    assert blocks[1].weight.grad is not None
