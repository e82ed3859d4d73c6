"""Tests `ForwardGradient`, `split` and `heads` on user-defined nets, and the examples and snippets that use them."""

import copy
import os
import re
import subprocess
import sys
from collections import OrderedDict
from pathlib import Path
from unittest import mock

import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional
from torchvision.models import resnet18

from forward_gradient.conftest import dense_net, normal
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, estimate, guesses, heads, split, targets
from unlocked.forward_gradient.memory import peak_bytes
from unlocked.planning.config import ROOT


def module(method: Method, **options: object) -> tuple[ForwardGradient, Tensor, Tensor]:
    net = dense_net(nn.Linear(4, 4), nn.Sequential(nn.Tanh(), nn.Linear(4, 4)), nn.Tanh(), samples=32)
    return ForwardGradient(net.blocks, net.auxiliaries, method, **options), net.inputs, net.labels


@pytest.mark.parametrize("loss", [functional.cross_entropy, functional.mse_loss])
def test_backward_fills_the_gradients_of_what_is_estimated(loss: object) -> None:
    net, inputs, labels = module(Method("global", "fixed_ntk", "weight"), loss=loss)
    labels = labels if loss is functional.cross_entropy else normal(32, 3, seed=1)
    for parameter in net.parameters():
        parameter.grad = torch.ones_like(parameter)  # from an earlier step
    losses = net.backward(inputs, labels)
    expected = estimate(net.blocks, net.auxiliaries, inputs, labels, net.method, loss=loss)
    for name, parameter in net.named_parameters():
        assert (parameter.grad is None) == (name not in expected.gradients)
        assert parameter.grad is None or torch.equal(parameter.grad, expected.gradients[name])
    assert torch.equal(losses, expected.losses)
    torch.testing.assert_close(loss(net(inputs), labels), losses[-1])


@pytest.mark.parametrize("guess", ["local", "random", "ntk"])
def test_measures_are_those_of_the_estimate_that_follows(guess: str) -> None:
    net, inputs, labels = module(Method("global", guess))
    before = torch.get_rng_state()
    weights = [parameter.clone() for parameter in net.parameters()]
    measured = net.measure(inputs, labels)
    assert torch.equal(torch.get_rng_state(), before)
    assert all(map(torch.equal, net.parameters(), weights, strict=True))
    assert net.last is None
    assert all(parameter.grad is None for parameter in net.parameters())
    net.backward(inputs, labels)
    parameters = [*net.blocks[0].parameters()]
    true = torch.autograd.grad(functional.cross_entropy(net.eval()(inputs), labels), parameters)
    estimated, true = (torch.cat([one.flatten() for one in all_]) for all_ in ([p.grad for p in parameters], true))
    cosine = functional.cosine_similarity(estimated, true, dim=0)
    assert measured["estimate_cosine", 0] == pytest.approx(float(cosine), abs=1e-5)


@pytest.mark.parametrize(
    "method", [Method("global", "global"), Method("global", "local"), Method("local", "ntk", "weight")]
)
def test_it_learns(method: Method) -> None:
    net, inputs, labels = module(method)
    optimiser = torch.optim.SGD(net.parameters(), lr=0.3)
    losses = []
    for _ in range(30):
        losses.append(net.backward(inputs, labels)[-1])
        optimiser.step()
    assert losses[-1] < losses[0]


def test_a_guess_that_knows_its_place() -> None:
    """User-defined noise is requested block by block, parameter by parameter.

    If it consists of the true gradients, so does the estimate.
    """
    net, inputs, labels = module(Method("global", "global"))
    net.backward(inputs, labels)
    true = [p.grad for block in net.blocks[:-1] for p in block.parameters()]
    asked = iter(true)
    method = Method("global", "random", "weight", normalise=True)
    ForwardGradient(net.blocks, net.auxiliaries, method, noise=lambda *_: next(asked)).backward(inputs, labels)
    found = [p.grad for block in net.blocks[:-1] for p in block.parameters()]
    torch.testing.assert_close(found, true)
    assert next(asked, None) is None


def test_nets_that_a_guess_comes_from() -> None:
    """The guess uses copies of the auxiliary nets if these are trained, and redraws them if it is defined so."""
    assert module(Method("global", "ntk"))[0].guess_auxiliaries is None
    fixed, inputs, labels = module(Method("local", "fixed_ntk"))
    assert not any(p.requires_grad for p in fixed.guess_auxiliaries.parameters())
    redrawn = module(Method("local", "ntk"))[0]
    for net in (fixed, redrawn):
        before = net.guess_auxiliaries[0].weight.clone()
        net.backward(inputs, labels)
        assert torch.equal(before, net.guess_auxiliaries[0].weight) == (net is fixed)


def test_nets_that_are_drawn_anew_leave_the_net_as_it_is() -> None:
    """Redrawing auxiliary nets does not change the net's classifier, even if they share it."""
    net = dense_net(nn.Linear(4, 4), nn.Linear(4, 4), nn.Linear(4, 4))
    classifier = net.auxiliaries[-1]
    before = classifier.weight.clone()
    ForwardGradient(net.blocks, [classifier] * 3, Method("global", "ntk")).backward(net.inputs, net.labels)
    assert torch.equal(classifier.weight, before)


def test_a_head_that_cannot_be_drawn_anew_is_refused() -> None:
    class Head(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.weight = nn.Parameter(torch.ones(4, 3))

        def forward(self, inputs: Tensor) -> Tensor:
            return inputs @ self.weight

    blocks = [nn.Linear(4, 4), nn.Linear(4, 4)]
    auxiliaries = [Head(), nn.Linear(4, 3)]
    with pytest.raises(SettingError, match=r"Head.*reset_parameters"):
        ForwardGradient(blocks, auxiliaries, Method("global", "ntk")).backward(torch.ones(3, 4), torch.arange(3))


def test_statistics_follow_the_mode() -> None:
    net = dense_net(nn.BatchNorm1d(4), nn.Linear(4, 4), samples=8)
    whole = ForwardGradient(net.blocks, net.auxiliaries, Method("global", "local"))
    for training in (False, True):
        whole.train(training).backward(net.inputs, net.labels)
        assert whole.blocks[0].num_batches_tracked == training


def test_a_block_that_gives_no_tensor_is_refused_in_one_line() -> None:
    net = dense_net(nn.LSTM(4, 4, batch_first=True), nn.Linear(4, 4))
    whole = ForwardGradient(net.blocks, net.auxiliaries, Method("global", "local"))
    for use in (
        lambda: whole.backward(net.inputs, net.labels),
        lambda: whole(net.inputs),
        lambda: heads.shapes(net.blocks, net.inputs),
    ):
        with pytest.raises(SettingError, match="must give one tensor, so wrap it") as raised:
            use()
        assert "\n" not in str(raised.value)
    with pytest.raises(SettingError, match="one per block"):
        ForwardGradient(net.blocks, net.auxiliaries[:1], Method("global", "local"))


def test_inputs_and_losses_that_cannot_work_are_refused() -> None:
    net, inputs, labels = module(Method("global", "local"), loss=nn.CrossEntropyLoss(reduction="none"))
    with pytest.raises(SettingError, match=r"loss = \(32,\): must be one number"):
        net.backward(inputs, labels)
    with pytest.raises(SettingError, match="inputs = 'tuple': must be one tensor"):
        net.backward((inputs, labels), labels)


def test_noise_can_remember_the_last_estimate() -> None:
    known = []

    def draw(shape: torch.Size, dtype: torch.dtype, device: torch.device) -> Tensor:
        known.append(net.last)
        return torch.ones(shape, dtype=dtype, device=device)

    net, inputs, labels = module(Method("global", "random"), noise=draw)
    net.backward(inputs, labels)
    last = net.last
    net.backward(inputs, labels)
    assert last is not None
    assert known == [None, None, last, last]


def test_a_measurement_changes_nothing() -> None:
    net = dense_net(
        nn.Linear(4, 4).requires_grad_(False), nn.utils.parametrizations.spectral_norm(nn.Linear(4, 4)), nn.Tanh()
    )
    net = ForwardGradient(net.blocks, net.auxiliaries, Method("global", "random", "weight"))
    before = copy.deepcopy(net.state_dict())
    assert net.measure(normal(5, 4), torch.arange(5) % 3)
    torch.testing.assert_close(net.state_dict(), before, rtol=0, atol=0)


def test_a_copy_is_without_the_last_estimate_and_goes_on() -> None:
    net, inputs, labels = module(Method("global", "local"))
    losses = net.backward(inputs, labels)
    other = copy.deepcopy(net)
    assert other.last is None
    assert torch.equal(other.backward(inputs, labels), losses)


def chain() -> nn.Sequential:
    return nn.Sequential(nn.Linear(6, 5), nn.ReLU(), nn.Linear(5, 4), nn.ReLU(), nn.Linear(4, 3))


def test_the_parts_of_a_chain_compute_what_it_computes() -> None:
    model = chain()
    inputs = torch.randn(2, 6)
    blocks, classifier = split(model, at=[2, 4])
    assert len(blocks) == 2
    assert torch.equal(classifier(blocks[1](blocks[0](inputs))), model(inputs))
    assert {id(p) for p in [*blocks.parameters(), *classifier.parameters()]} == {id(p) for p in model.parameters()}


def test_a_module_that_stands_in_a_chain_twice_is_in_both_places() -> None:
    """The chain is cut by position, even if its modules have names."""
    act = nn.ReLU()
    inputs = normal(3, 6)
    layers = {"one": nn.Linear(6, 5), "a": act, "two": nn.Linear(5, 4), "b": act, "three": nn.Linear(4, 3)}
    model = nn.Sequential(OrderedDict(layers)).double()
    blocks, classifier = split(model, at=[2, 4])
    assert [len(part) for part in (*blocks, classifier)] == [2, 2, 1]
    assert torch.equal(classifier(blocks[1](blocks[0](inputs))), model(inputs))


def test_what_blocks_share_gets_the_gradients_of_all() -> None:
    whole, inputs, labels = module(Method("global", "global"))
    shared = nn.Sequential(nn.Linear(4, 4), nn.Tanh()).to(inputs.dtype)
    net = ForwardGradient([shared, shared], list(whole.auxiliaries)[1:], Method("global", "global"))
    net.backward(inputs, labels)
    (gradient,) = torch.autograd.grad(functional.cross_entropy(net(inputs), labels), [shared[0].weight])
    torch.testing.assert_close(shared[0].weight.grad, gradient)


@pytest.mark.parametrize("method", [Method("global", "local"), Method("global", "frozen"), Method("local", "local")])
@pytest.mark.parametrize("place", ["block", "auxiliary"])
def test_a_part_that_changes_its_inputs_does_not_change_what_others_read(place: str, method: Method) -> None:
    net = dense_net(nn.Linear(4, 4), nn.Linear(4, 4), nn.Linear(4, 4))
    parts = {"block": net.blocks, "auxiliary": net.auxiliaries}[place]
    parts[1] = nn.Sequential(nn.ReLU(), parts[1])
    right = estimate(*net.everything(), method)
    parts[1][0].inplace = True
    found = estimate(*net.everything(), method)
    torch.testing.assert_close((found.gradients, found.losses), (right.gradients, right.losses), rtol=0, atol=0)


def test_a_hook_that_changes_what_others_read_is_refused() -> None:
    net = dense_net(nn.Linear(4, 4), nn.Linear(4, 4), nn.Linear(4, 4))
    net.blocks[1].register_forward_pre_hook(lambda _, arguments: arguments[0].relu_())
    with pytest.raises(SettingError) as refusal:
        estimate(*net.everything(), Method("local", "local"))
    assert refusal.value.setting == "block"


def test_a_resnet_of_torchvision_is_cut_at_stages_and_between_their_blocks() -> None:
    model = resnet18(num_classes=7).eval()
    blocks, classifier = split(model, at=["layer1", "layer2.1", "layer4", "avgpool"])
    outputs = inputs = torch.randn(2, 3, 64, 64)
    for block in blocks:
        outputs = block(outputs)
    assert torch.equal(classifier(outputs), model(inputs))
    assert [tuple(shape) for shape in heads.shapes(blocks, inputs)] == [(64, 16, 16), (128, 8, 8), (256, 4, 4)]


@pytest.mark.parametrize(
    ("model", "at", "says"),
    [
        (chain(), [], "at least one cut"),
        (chain(), [2, 2], "in the order"),
        (chain(), [0], "none at the start"),
        (chain(), ["layer9"], "must be one of 0, 1, 2, 3, 4$"),
        (resnet18(), ["layer9"], "relu, maxpool, layer1, layer1.0, layer1.1, layer2, "),
        (nn.LSTM(3, 4), [1], "has no modules inside to cut between"),
    ],
)
def test_what_cannot_be_cut_is_refused_in_one_line(model: nn.Module, at: list[int | str], says: str) -> None:
    with pytest.raises(SettingError, match=says):
        split(model, at)


@pytest.mark.parametrize("make", [heads.linear, heads.cnn, heads.mlp])
def test_heads_fit_maps_and_plain_features(make: object) -> None:
    inputs = torch.randn(4, 6, 9, 9)
    shapes = [(6, 9, 9)]
    [head] = make(shapes, 5)
    assert head(inputs).shape == (4, 5)
    if make is heads.cnn:
        with pytest.raises(SettingError, match=r"shape = \(8,\): must be \(channels, height, width\)"):
            make([(8,)], 5)
    else:
        [head] = make([(8,)], 5)
        assert head(torch.randn(4, 8)).shape == (4, 5)
        [head] = make([(7, 8)], 5)
        assert head(torch.randn(4, 7, 8)).shape == head(torch.randn(4, 3, 8)).shape == (4, 5)


def test_heads_average_a_signal_over_its_length() -> None:
    blocks = [nn.Conv1d(2, 6, 3), nn.ReLU(), nn.Linear(6, 6), nn.Flatten()]
    of_convolution, of_activation, of_tokens = heads.linear(heads.shapes(blocks, torch.ones(4, 2, 8)), 5)
    assert of_convolution(torch.ones(4, 6, 9)).shape == of_activation(torch.ones(4, 6, 9)).shape == (4, 5)
    assert of_tokens(torch.ones(4, 9, 6)).shape == (4, 5)


@pytest.mark.parametrize("downloads", [False, pytest.param(True, marks=pytest.mark.long)])
def test_the_snippets_of_the_page_run(downloads: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The code of the documentation runs in order. Its last net, which masks padding, also works in forward mode."""
    page = (ROOT / "docs" / "forward_gradient.md").read_text()
    snippets = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    names = {}
    assert len(snippets) == 10
    monkeypatch.chdir(tmp_path)
    with mock.patch.dict(guesses.GUESSES), mock.patch.dict(targets.TARGETS):
        for snippet in snippets:
            if downloads or "from_pretrained" not in snippet:
                exec(snippet, names)
            if "guesses.register" in snippet:
                own = ForwardGradient(names["blocks"], names["auxiliaries"], names["method"])
                assert own.backward(names["images"], names["labels"]).isfinite().all()
    if downloads:
        gpt, tokens = names["gpt"].eval(), torch.tensor([names["tokens"]])
        with gpt.disable_adapter():
            before = gpt(tokens, labels=tokens).loss
        assert gpt(tokens, labels=tokens).loss < 0.8 * before
        assert (tmp_path / "adapter" / "adapter_model.safetensors").is_file()
    net = names["net"]
    assert all(parameter.grad is not None for parameter in net.parameters())
    net.method = Method("global", "local", averaged=True, mode="forward_mode")
    net.backward(names["numbers"], names["labels"], src_key_padding_mask=names["numbers"] == 0)


@pytest.mark.parametrize(
    ("command", "says"),
    [
        ("own_model_forward_gradient.py 1", "random guess, weights"),
        pytest.param("encoder_forward_gradient.py --seeds 1 --epochs 1", "frozen blocks", marks=pytest.mark.long),
        pytest.param("lora_forward_gradient.py", "test accuracy", marks=pytest.mark.long),
        ("forward_mode_memory.py", "forward mode   ratio"),
    ],
)
def test_the_examples_run(command: str, says: str) -> None:
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    script, *options = command.split()
    command = [sys.executable, str(ROOT / "examples" / script), *options]
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=300)
    assert done.returncode == 0, done.stderr
    assert says in done.stdout


def test_peak_memory_counts_what_lives_at_once() -> None:
    """Freed temporaries are subtracted, tensors from before are not counted, and in-place operations need none."""
    there = torch.zeros(1000)  # 4000 bytes
    assert peak_bytes(lambda: there + 1) == 4000
    assert peak_bytes(lambda: ((there + 1) + 1) + 1) == 8000
    assert peak_bytes(lambda: there.clone().add_(1)) == 4000
    assert peak_bytes(lambda: there.view(10, 100).add_(0)) == 0


def test_peak_memory_of_a_way_back_grows_with_depth() -> None:
    def way_back(depth: int) -> int:
        net = nn.Sequential(*(nn.Sequential(nn.Linear(50, 50), nn.Tanh()) for _ in range(depth)))
        inputs = torch.zeros(10, 50)
        return peak_bytes(lambda: torch.autograd.grad(net(inputs).sum(), list(net.parameters())))

    assert way_back(20) > 1.8 * way_back(10)
