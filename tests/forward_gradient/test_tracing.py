"""Tests that nets which are no chain of modules can be cut into blocks, and that others are refused with the reason."""

import pytest
import torch
import torchvision
from torch import Tensor, nn
from torch.nn import functional

from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, heads, split

NETS = {
    "densenet": (
        lambda: torchvision.models.DenseNet(4, (2, 2), 8, num_classes=3),
        ["features.denseblock1", "features.transition1", "classifier"],
    ),
    "transformer": (
        lambda: torchvision.models.VisionTransformer(16, 8, 2, 2, 8, 16, num_classes=3),
        ["encoder.layers.encoder_layer_1", "encoder.ln"],
    ),
    "one inside another": (
        lambda: torchvision.models.MobileNetV2(3, 0.1),
        ["features.4", "features.4.conv.1", "features.18"],
    ),
    "a chain inside a chain": (
        lambda: nn.Sequential(
            nn.Sequential(nn.Flatten(), nn.Linear(768, 4), nn.Tanh()), nn.Linear(4, 4), nn.Linear(4, 3)
        ),
        ["0.2", 2],
    ),
}


@pytest.fixture
def images() -> Tensor:
    return torch.randn(4, 3, 16, 16, generator=torch.Generator().manual_seed(0))


@pytest.mark.parametrize("name", NETS)
def test_the_parts_are_the_net(name: str, images: Tensor) -> None:
    """One after the other they compute the same, with the net's own parameters, and have its gradients."""
    torch.manual_seed(0)
    make, at = NETS[name]
    model = make().eval()  # without dropout
    modes = [part.training for part in model.modules()]
    blocks, classifier = split(model, at)
    assert len(blocks) == len(at)
    assert [part.training for part in model.modules()] == modes
    assert {*map(id, model.parameters())} == {id(p) for part in (*blocks, classifier) for p in part.parameters()}
    outputs = images
    for block in blocks:
        outputs = block(outputs)
    labels = torch.arange(4) % 3
    torch.testing.assert_close(classifier(outputs), model(images), rtol=0, atol=0)

    auxiliaries = [*heads.linear(heads.shapes(blocks, images), classes=3), classifier]
    ForwardGradient(blocks, auxiliaries, Method("global", "global")).backward(images, labels)
    estimates = [p.grad.clone() for p in model.parameters()]
    model.zero_grad()
    functional.cross_entropy(model(images), labels).backward()
    torch.testing.assert_close(estimates, [p.grad for p in model.parameters()])


class Normalised(torchvision.models.ResNet):
    def _forward_impl(self, x: Tensor) -> Tensor:
        return super()._forward_impl((x - 0.5) / 0.25)


class Rewritten(torchvision.models.ResNet):
    def forward(self, x: Tensor) -> Tensor:
        features = self.layer1(self.maxpool(self.relu(self.bn1(self.conv1(x)))))
        return self.fc(self.avgpool(self.layer4(self.layer3(self.layer2(features)))).flatten(1))


@pytest.mark.parametrize(("kind", "is_chain"), [(Normalised, False), (Rewritten, True)])
def test_a_resnets_own_forward_counts(kind: type[nn.Module], is_chain: bool, images: Tensor) -> None:
    model = kind(torchvision.models.resnet.BasicBlock, [1, 1, 1, 1], num_classes=3).eval()
    (block,), classifier = split(model, "layer2")
    assert isinstance(block, nn.Sequential) == is_chain
    torch.testing.assert_close(classifier(block(images)), model(images), rtol=0, atol=0)


def test_cuts_by_position_keep_a_resnets_own_forward(images: Tensor) -> None:
    model = Normalised(torchvision.models.resnet.BasicBlock, [1, 1, 1, 1]).eval()
    blocks, classifier = split(model, [4, 6])
    assert torch.equal(nn.Sequential(*blocks, classifier)(images), model(images))


class Net(nn.Module):
    """A small net whose `forward` can be one that has no blocks."""

    def __init__(self, kind: str) -> None:
        super().__init__()
        self.first = nn.Linear(3, 3)
        self.second = nn.Linear(3, 3)
        self.kind = kind

    def forward(self, inputs: Tensor) -> Tensor:
        features = self.first(inputs)
        if self.kind == "numpy":
            features = torch.from_numpy(features.numpy())
        return self.second(features) + (inputs if self.kind == "skip" else 0)


@pytest.mark.parametrize(
    ("kind", "at", "said"),
    [
        ("skip", "second", "a block returns one tensor, and 2 are still used there: cut elsewhere"),
        ("numpy", "second", "cannot be traced"),
        ("plain", "third", "must be one of first, second"),
        ("plain", ["second", "first"], "in the order in which they are called"),
        ("plain", "first", "in the order in which they are called"),
        ("plain", [], "in the order in which they are called"),
    ],
)
def test_what_has_no_blocks_is_refused(kind: str, at: str | list[str], said: str) -> None:
    with pytest.raises(SettingError, match=said):
        split(Net(kind), at)
