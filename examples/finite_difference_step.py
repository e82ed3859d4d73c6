"""Chooses the step of MeZO for a pretrained ResNet-18, by comparing finite differences with exact derivatives.

    python examples/finite_difference_step.py

It needs timm, which downloads the weights, and takes the two photographs that scikit-learn ships.
"""

import timm
import torch
from sklearn.datasets import load_sample_images

from unlocked.forward_gradient import ForwardGradient, Method

model = timm.create_model("resnet18.a1_in1k", pretrained=True).eval()
photographs = torch.stack([torch.tensor(image) for image in load_sample_images().images]).permute(0, 3, 1, 2) / 255
mean, deviation = (torch.tensor(model.pretrained_cfg[key]).view(3, 1, 1) for key in ("mean", "std"))
images = (torch.nn.functional.interpolate(photographs, (96, 96), mode="area") - mean) / deviation
labels = torch.tensor([698, 985])  # palace and daisy, the nearest classes of ImageNet (model-labelled)

print("step    relative error   wrong signs")
for step in (1e-2, 1e-3, 1e-4, 1e-5, 1e-6, 1e-7):
    torch.manual_seed(0)  # the same 20 directions for every step
    method = Method("global", "random", "weight", per_block=True, mode="finite_differences", step=step, tangents=20)
    measured = ForwardGradient([model], [None], method).measure(images, labels)
    print(f"{step:.0e} {measured['derivative_relative_error', -1]:16.3f} {measured['derivative_wrong_sign', -1]:13.0%}")
