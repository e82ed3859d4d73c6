"""With backpropagation as the method, any net that `split` accepts trains as plain torch trains it.

The nets are generated from layers and from the idioms of a net's own `forward`, or are those of torchvision.
"""

import copy
import io
import math
import random

import numpy as np
import pytest
import torch
import torchvision
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint

from forward_gradient.conftest import SPACES, Around
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, heads, split

BACKPROPAGATION = Method("global", "global")


def seed(number):
    torch.manual_seed(number)
    random.seed(number)
    np.random.seed(number)  # noqa: NPY002


def wrapped(model, at, inputs, method=BACKPROPAGATION):
    blocks, classifier = split(model, at)
    return ForwardGradient(blocks, [*heads.linear(heads.shapes(blocks, inputs), 3), classifier], method)


def assert_trains_alike(model, at, batches, **close):
    """Compare losses, gradients, weights and buffers of a few steps with weight decay, then evaluate."""
    plain = copy.deepcopy(model)
    net = wrapped(model, at, batches[0])
    close = {"rtol": 1e-9, "atol": 1e-9} | close
    optimisers = [torch.optim.SGD(one.parameters(), 0.01, 0.9, weight_decay=0.1) for one in (net, plain)]
    for step, inputs in enumerate(batches):
        labels = torch.arange(len(inputs)) % 3
        seed(step)
        ours = net.backward(inputs.clone(), labels)[-1]
        seed(step)
        plain.zero_grad()
        theirs = F.cross_entropy(plain(inputs.clone()), labels)
        theirs.backward()
        torch.testing.assert_close(ours.to(theirs), theirs, **close)
        gradients = ({name: p.grad for name, p in one.named_parameters()} for one in (model, plain))
        torch.testing.assert_close(*gradients, **close)
        for optimiser in optimisers:
            optimiser.step()
    torch.testing.assert_close(model.state_dict(), plain.state_dict(), **close)
    scores = []
    for one in (net, plain):
        seed(0)
        with torch.no_grad():
            scores.append(one.eval()(batches[0].clone()))
    torch.testing.assert_close(*scores, **close)


def batches(dtype=torch.float64):
    seed(7)
    return [torch.randn(samples, tokens, 4).to(dtype) for samples, tokens in ((6, 4), (5, 4), (6, 3))]


# Layers and idioms all map (N, tokens, 4) to the same shape.


def normalised():
    return Around(lambda x, linear, norm: norm(linear(x).mT).mT.tanh(), nn.Linear(4, 4), nn.BatchNorm1d(4))


def checkpointed(reentrant):
    inner = nn.Sequential(normalised(), nn.Dropout(0.2), nn.Linear(4, 4))
    return Around(lambda x, inner: x + checkpoint(inner, x, use_reentrant=reentrant), inner)


def recurrent(kind, **options):
    return Around(lambda x, layer: layer(x)[0], kind(4, batch_first=True, **{"hidden_size": 4} | options))


LAYERS = {
    "linear": lambda: nn.Linear(4, 4),
    "BatchNorm": normalised,
    "frozen": lambda: nn.Linear(4, 4).requires_grad_(False),
    "unused": lambda: Around(lambda x, used, _: used(x), nn.Linear(4, 4), nn.Linear(4, 4)),
    "used by some batches": lambda: Around(lambda x, a, b: (a if len(x) % 2 else b)(x), nn.Linear(4, 4), normalised()),
    "used twice": lambda: Around(lambda x, layer: layer(layer(x).tanh()), nn.Linear(4, 4)),
    "in place": lambda: nn.Sequential(nn.Identity(), nn.ReLU(inplace=True), nn.Linear(4, 4)),
    "dropout in place": lambda: nn.Sequential(nn.Dropout(0.2, inplace=True), nn.Linear(4, 4)),
    "adds in place": lambda: Around(lambda x, layer: layer(x.add_(1)), nn.Linear(4, 4)),
    "detaches": lambda: Around(lambda x, layer: layer(x.detach()), nn.Linear(4, 4)),
    "checkpoint": lambda: checkpointed(False),
    "reentrant checkpoint": lambda: checkpointed(True),
    "LSTM": lambda: recurrent(nn.LSTM),
    "GRU": lambda: recurrent(nn.GRU, hidden_size=2, bidirectional=True),
    "RNN": lambda: recurrent(nn.RNN, num_layers=2),
    "attention": lambda: nn.TransformerEncoderLayer(4, 2, 8, batch_first=True),
    "weight norm": lambda: nn.utils.parametrizations.weight_norm(nn.Linear(4, 4)),
}


def unpacked(_net, layer, x, _inputs):
    samples, tokens, features = x.shape
    return layer(x).reshape(samples * tokens, features).view(samples, tokens, -1) / math.sqrt(features)


def asserts(_net, layer, x, _inputs):
    assert x.dim() == 3
    assert x.shape[-1] == 4, "wrong features"
    if x.size(1) > 100:
        raise ValueError("too long")
    return layer(x)


def filled(_net, layer, x, _inputs):
    outputs = torch.zeros(len(x), x.size(1), 4, dtype=x.dtype)
    for token in range(x.size(1)):
        outputs[:, token] = x[:, token].tanh()
    return layer(outputs)


def halved(_net, layer, x, _inputs):
    while x.abs().max() > 1:
        x = x / 2
    return layer(x)


def without_gradient(_net, layer, x, _inputs):
    with torch.no_grad():
        length = x.norm(dim=-1, keepdim=True)
    return layer(x / (1 + length))


def counted(net, layer, x, _inputs):
    net.calls += 1
    return layer(x) + net.calls.clamp(max=0)


def masked(_net, layer, x, inputs):
    mask = inputs[..., :1] > 0
    x = 2 * layer(x)
    x += 1
    return x.masked_fill(mask, 0)


IDIOMS = {
    "plain": lambda net, layer, x, inputs: layer(x),
    "residual": lambda net, layer, x, inputs: x + layer(x.clone()),
    "size of the input": lambda net, layer, x, inputs: layer(x).reshape(inputs.size(0), -1).view_as(inputs),
    "len": lambda net, layer, x, inputs: layer(x).reshape(len(inputs), *x.shape[1:]).type_as(inputs),
    "unpacked": unpacked,
    "asserts": asserts,
    "branch on shape": lambda net, layer, x, inputs: layer(net.odd(x) if inputs.shape[0] % 2 else x),
    "branch on values": lambda net, layer, x, inputs: layer(x if x.sum() > 0 else -x),
    "isinstance": lambda net, layer, x, inputs: layer(x if torch.is_tensor(x) and isinstance(x, torch.Tensor) else -x),
    "dropout": lambda net, layer, x, inputs: layer(F.dropout(x, net.rate, net.training)),
    "noise in training": lambda net, layer, x, inputs: layer(x + torch.randn(4) if net.training else x),
    "skipped by Python": lambda net, layer, x, inputs: x if net.training and random.random() < 0.6 else layer(x),
    "scaled by NumPy": lambda net, layer, x, inputs: layer(x * np.random.uniform(0.5, 1)),  # noqa: NPY002
    "own parameter": lambda net, layer, x, inputs: layer(x + net.places[: x.size(1)]),
    "loop over tokens": lambda net, layer, x, inputs: layer(torch.stack([one.sin() for one in x.unbind(1)], 1)),
    "filled": filled,
    "while": halved,
    "no_grad": without_gradient,
    "buffer": counted,
    "mask": masked,
    "checkpoint": lambda net, layer, x, inputs: checkpoint(layer, x, use_reentrant=False),
    "reentrant checkpoint": lambda net, layer, x, inputs: checkpoint(layer, x, use_reentrant=True),
}


class Generated(nn.Module):
    def __init__(self, layers, idioms):
        super().__init__()
        self.first = nn.Linear(4, 4)
        self.layers = nn.ModuleList(LAYERS[name]() for name in layers)
        self.odd = nn.Linear(4, 4)
        self.last = nn.Linear(4, 3)
        self.places = nn.Parameter(torch.randn(4, 4))
        self.register_buffer("calls", torch.zeros(()))
        self.idioms = idioms
        self.rate = 0.25

    def forward(self, inputs):
        x = self.first(inputs)
        for layer, idiom in zip(self.layers, self.idioms, strict=True):
            x = 0.5 * IDIOMS[idiom](self, layer, x, inputs)
        return self.last(x.mean(1))


def generated(layers=("linear",) * 2, idioms=("plain",) * 2):
    seed(0)
    return Generated(layers, idioms).double()


CUTS = ["layers.0", "layers.1", "last"]


@pytest.mark.parametrize("layer", LAYERS)
def test_layers_after_a_cut(layer):
    seed(0)
    model = nn.Sequential(nn.Linear(4, 4), LAYERS[layer](), LAYERS[layer](), heads.MeanOverTokens(), nn.Linear(4, 3))
    assert_trains_alike(model.double(), [1, 2, 3], batches(), rtol=0, atol=0)


@pytest.mark.parametrize("idiom", IDIOMS)
def test_idioms_around_cuts(idiom):
    model = generated(("BatchNorm", "linear"), (idiom, idiom))
    assert_trains_alike(model, ["last"] if idiom == "residual" else CUTS, batches())


@pytest.mark.parametrize(
    "number", [n if n in (1, 2, 3, 4) else pytest.param(n, marks=pytest.mark.long) for n in range(60)]
)
def test_generated_nets(number):
    draws = random.Random(number)
    idioms = draws.choices([*IDIOMS], k=4)
    layers = draws.choices([*LAYERS], k=4)
    for place, idiom in enumerate(idioms):
        if "checkpoint" in idiom and "checkpoint" in layers[place]:  # the variants repeat BatchNorm unequally often
            idioms[place] = "plain"
        # torch itself cannot repeat these in a backward pass
        if "checkpoint" in idiom + layers[place] and ("detaches" in layers or "place" in layers[place]):
            idioms[place] = "plain"
            layers[place] = "linear"
    model = generated(layers, idioms)
    if draws.random() < 0.3:
        model.last.bias = nn.Parameter(torch.zeros(3, dtype=torch.float64), requires_grad=False)
        model.odd.weight = model.first.weight
    places = [f"layers.{place}" for place in range(4) if idioms[place] != "residual" and draws.random() < 0.7]
    assert_trains_alike(model, [*places, "last"], batches())


VISION = {
    "squeezenet1_1": ["features.1", "features.6", "classifier.2"],
    "resnet18": ["relu", "layer2.1", "avgpool"],
    "efficientnet_b0": ["features.0.2", "features.4", "classifier"],
    "mobilenet_v3_small": ["features.4", "classifier.1", "classifier.2"],
    "mobilenet_v2": ["features.4", "features.4.conv.1", "classifier"],
    "shufflenet_v2_x0_5": ["stage2", "stage3.1", "fc"],
    "mnasnet0_5": ["layers.2", "layers.10", "classifier"],
    "regnet_y_400mf": ["stem.2", "trunk_output.block3", "fc"],
    "densenet121": ["features.relu0", "features.transition2", "classifier"],
    "convnext_tiny": ["features.1.1", "features.4", "classifier"],
    "swin_t": ["features.1.1", "features.4", "norm"],
    "googlenet": ["inception3a", "inception4c", "dropout"],
}


@pytest.mark.parametrize(
    "name", [name if name == "squeezenet1_1" else pytest.param(name, marks=pytest.mark.long) for name in VISION]
)
def test_nets_of_torchvision(name):
    seed(0)
    options = {"aux_logits": False, "init_weights": False} if name == "googlenet" else {}
    model = torchvision.models.get_model(name, num_classes=3, **options)
    side = 64 if name == "densenet121" else 33  # it diverges if BatchNorm is left with two values
    assert_trains_alike(
        model, VISION[name], [torch.randn(samples, 3, side, side) for samples in (3, 2)], rtol=0, atol=0
    )


class Scaled(nn.Sequential):
    def forward(self, inputs):
        return super().forward(inputs / 3).flip(1)


def test_a_chains_own_forward_and_hooks_count():
    hooked = nn.Sequential(nn.Linear(4, 4), heads.MeanOverTokens(), nn.Linear(4, 3)).double()
    own = Scaled(*copy.deepcopy(hooked))
    hooked.register_forward_pre_hook(lambda _, given: 2 * given[0])
    for model in (hooked, own):
        assert_trains_alike(model, 1, batches())


class Text(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(9, 4)
        self.places = nn.Embedding(9, 4)
        self.layers = nn.ModuleList(LAYERS["attention"]() for _ in range(2))
        self.lstm = nn.LSTM(4, 4, batch_first=True)
        self.last = nn.Linear(4, 3)

    def forward(self, numbers):
        padding = numbers == 0
        places = self.places(torch.arange(numbers.size(1), device=numbers.device))
        x = self.embedding(numbers.long())
        for layer in self.layers:
            x = layer(x + places, src_key_padding_mask=padding)
        start = torch.zeros(1, x.size(0), 4).to(x)
        x, _ = self.lstm(x, (start, start))
        return self.last((x * (numbers != 0).unsqueeze(-1)).sum(1))


def sentences():
    seed(0)
    return [F.pad(torch.randint(1, 9, (samples, 3)), (0, samples - 3)) for samples in (5, 4)]


def test_masks_and_embedded_places_reach_later_blocks():
    assert_trains_alike(Text().double(), ["layers", "layers.1", "lstm"], sentences())


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_models_in_half_precision(dtype):
    model = generated(("BatchNorm", "attention")).to(dtype)
    assert_trains_alike(model, CUTS, batches(dtype), rtol=0, atol=0)


def test_lazy_layers():
    model = nn.Sequential(nn.LazyLinear(4), nn.LazyBatchNorm1d(), nn.LazyLinear(4), nn.LazyLinear(3))
    net = wrapped(model, [2, 3], inputs := torch.randn(6, 5))
    net.backward(inputs, torch.arange(6) % 3)
    assert all(parameter.grad.shape == parameter.shape for parameter in model.parameters())
    torch.testing.assert_close(model[1].running_mean, 0.1 * model[0](inputs).mean(0))


def test_autocast_in_a_forward():
    class Mixed(nn.Sequential):
        def forward(self, inputs):
            with torch.autocast("cpu", torch.bfloat16):
                features = self[0](inputs)
            return self[1](features.float()).mean(1)

    assert_trains_alike(Mixed(nn.Linear(4, 4), nn.Linear(4, 3)), 1, batches(torch.float32), rtol=0, atol=0)


# What the blocks of such nets promise besides


def test_modes_and_attributes_are_those_of_the_model_now():
    model = generated(idioms=("dropout", "dropout"))
    net = wrapped(model, CUTS, inputs := batches()[0])
    found = []
    for change in (net.eval, model.train, lambda: setattr(model, "rate", 0.5), model.eval, net.train):
        change()
        seed(0)
        found.append(net(inputs))
        seed(0)
        assert torch.equal(found[-1], model(inputs))
    assert [torch.equal(one, found[0]) for one in found] == [True, False, False, True, False]


def test_copies_are_independent_and_can_be_saved_and_compiled():
    net = wrapped(generated(idioms=("branch on values", "size of the input")), CUTS, inputs := batches()[0])
    torch.save(net, file := io.BytesIO())
    file.seek(0)
    copies = [copy.deepcopy(net), torch.load(file, weights_only=False)]
    copies[0].blocks[2].compile(backend="eager")
    right = net(inputs)
    nn.init.zeros_(next(net.parameters()))
    assert all(torch.equal(one(inputs), right) for one in copies)
    assert "blocks.1.model.layers.0.weight" in net.state_dict()


def test_what_the_blocks_cannot_do_is_refused():
    class Keeps(nn.Sequential):
        def forward(self, inputs):
            features = self[0](inputs)
            if self.keeps:
                self.features = features
            return self[2 if self.other else 1](features + 1)

    model = Keeps(*(nn.Linear(4, 4) for _ in range(3)))
    model.other, model.keeps = False, True
    with pytest.raises(SettingError, match=r"sets self\.features"):
        split(model, 1)
    assert not hasattr(model, "features")
    model.keeps = False
    [block], classifier = split(model, 1)
    model.other = True
    with pytest.raises(SettingError, match="now uses 2, which it did not when it was cut"):
        classifier(block(torch.ones(1, 4)))
    blocks, _ = split(generated(idioms=("plain", "size of the input")), CUTS)
    with pytest.raises(SettingError, match="run those first"):
        blocks[2](batches()[0])


def test_the_models_own_checks_raise_its_own_errors():
    model = generated(idioms=("asserts", "plain"))
    model.first = nn.Linear(4, 5).double()
    with pytest.raises(AssertionError, match="wrong features"):
        split(model, CUTS)[0][0](batches()[0])


# The other methods on such nets


def estimates(model, inputs, method, at=CUTS):
    seed(0)
    net = wrapped(copy.deepcopy(model), at, inputs, method)
    net.backward(inputs, torch.arange(len(inputs)) % 3)
    return net.last.gradients


@pytest.mark.parametrize(("space", "averaged"), SPACES[1:3])
@pytest.mark.parametrize(
    "model",
    [
        *((layer, "plain") for layer in ("LSTM", "GRU", "RNN", "in place", "unused", "reentrant checkpoint")),
        *(("BatchNorm", idiom) for idiom in ("len", "mask", "dropout", "own parameter", "checkpoint")),
    ],
    ids=str,
)
def test_both_modes_agree(model, space, averaged):
    model = generated(*((name, name) for name in model)).float()
    methods = (Method("global", "local", space, averaged=averaged, mode=m) for m in ("projection", "forward_mode"))
    torch.testing.assert_close(*(estimates(model, batches()[0].float(), one) for one in methods), rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize("reentrant", [False, True])
@pytest.mark.parametrize(
    "method",
    [Method("local", "local"), Method("intermediate", "random"), Method("global", "local", "weight", averaged=False)],
    ids=lambda method: method.target,
)
def test_checkpoints_change_no_estimate_and_no_measure(method, reentrant):
    found = []
    for use in (lambda x, inner: inner(x), lambda x, inner: checkpoint(inner, x, use_reentrant=reentrant)):
        seed(0)
        layers = [Around(use, nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Dropout(0.2))) for _ in range(3)]
        inputs = batches(torch.float32)[0][:, 0]
        labels = torch.arange(6) % 3
        net = wrapped(nn.Sequential(*layers, nn.Linear(4, 3)), [1, 2, 3], inputs, method)
        measures = net.measure(inputs, labels)
        net.backward(inputs, labels)
        found.append((measures, net.last.gradients))
    torch.testing.assert_close(*found)


@pytest.mark.parametrize(("space", "averaged"), SPACES)
@pytest.mark.parametrize("guess", ["local", "random"])
def test_what_the_loss_does_not_depend_on_has_no_estimate(guess, space, averaged):
    model = generated(("detaches", "unused", "linear"), ("plain",) * 3)
    net = wrapped(
        model, [*CUTS[:2], "layers.2", "last"], batches()[0], Method("global", guess, space, averaged=averaged)
    )
    assert net.measure(batches()[0], torch.arange(6) % 3)["estimate_cosine", -1] != 0
    net.backward(batches()[0], torch.arange(6) % 3)
    estimated = {name.rpartition(".")[0] for name, p in model.named_parameters() if p.grad is not None}
    assert estimated == {"layers.0.layers.0", "layers.1.layers.0", "layers.2", "last"}


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize(
    "options",
    [{}, {"space": "weight"}, {"space": "weight", "averaged": False}, {"span": True}, {"mode": "forward_mode"}],
    ids=str,
)
def test_estimates_in_half_precision_are_near_those_in_float32(dtype, options):
    model = generated()
    labels = torch.arange(6) % 3
    found = []
    for own in (torch.float32, dtype):
        inputs = batches(own)[0]
        net = wrapped(copy.deepcopy(model).to(own), CUTS, inputs, Method("global", "local", **options))
        assert "mode" in options or -1 < net.measure(inputs, labels)["cosine", 0] < 1
        net.backward(inputs, labels)
        found.append(torch.cat([p.grad.flatten().float() for p in net.blocks.parameters()]))
    assert (found[1] - found[0]).norm() < 0.05 * found[0].norm()
