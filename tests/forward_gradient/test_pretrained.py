"""Cuts and trains nets of timm. The pretrained one is downloaded by name."""

import pytest
import torch
from sklearn.datasets import load_digits
from torch.nn.functional import interpolate

from unlocked.forward_gradient import ForwardGradient, Method, heads, split


def test_a_net_of_timm_is_cut_by_names():
    import timm

    model = timm.create_model("test_vit", img_size=32, num_classes=3)
    images, labels = torch.randn(3, 3, 32, 32), torch.arange(3)
    wanted = torch.autograd.grad(torch.nn.functional.cross_entropy(model(images), labels), [*model.parameters()])
    blocks, classifier = split(model, at=["blocks.2", "norm"])
    auxiliaries = [*heads.linear(heads.shapes(blocks, images), classes=3), classifier]
    ForwardGradient(blocks, auxiliaries, Method("global", "global")).backward(images, labels)
    torch.testing.assert_close([p.grad for p in model.parameters()], [*wanted])


@pytest.mark.long
def test_a_pretrained_resnet_learns_the_digits():
    import timm

    torch.manual_seed(0)
    model = timm.create_model("resnet18.a1_in1k", pretrained=True, num_classes=10)
    digits = load_digits()
    images = interpolate(torch.tensor(digits.images[:1200]).float().unsqueeze(1) / 8 - 1, 32).expand(-1, 3, -1, -1)
    labels = torch.tensor(digits.target[:1200])
    blocks, classifier = split(model, at=["layer2", "layer3", "layer4", "global_pool"])
    auxiliaries = [*heads.linear(heads.shapes(blocks, images[:2]), classes=10), classifier]
    net = ForwardGradient(blocks, auxiliaries, Method("global", "local", "weight"))
    optimiser = torch.optim.AdamW(net.parameters(), lr=3e-3)
    before = model.conv1.weight.detach().clone()
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimiser, 90)
    for part in torch.cat([torch.randperm(960) for _ in range(3)]).split(32):
        net.backward(images[part], labels[part])
        optimiser.step()
        schedule.step()
    with torch.no_grad():
        accuracy = (model.eval()(images[960:]).argmax(1) == labels[960:]).float().mean()
    assert accuracy > 0.85
    assert (model.conv1.weight - before).abs().max() > 1e-3
