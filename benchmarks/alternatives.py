"""Compares forward gradients with backpropagation, checkpointing and local learning in time, memory and accuracy.

Run `python benchmarks/alternatives.py`; it takes ten minutes of one core, needs the extra `frameworks`, and downloads
two pretrained models. It writes `benchmarks/results/alternatives.json` and `alternatives.md`.
"""

import argparse
import runpy
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from statistics import mean, median, stdev

import pages
import torch
from torch import Tensor, nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import apply_activation_checkpointing
from torch.func import functional_call, jvp, replace_all_batch_norm_modules_
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.functional import cross_entropy, interpolate
from torchvision.models import resnet

from unlocked.forward_gradient import ForwardGradient, Method, heads, split
from unlocked.forward_gradient.memory import peak_bytes

EXAMPLES = Path(__file__).parents[1] / "examples"
LORA = runpy.run_path(str(EXAMPLES / "lora_forward_gradient.py"))
PEER = "backpropagation"
CLASSIC = "random guess, forward mode, whole net"
METHODS = {
    "local learning": Method("local", "local"),
    "local guess, weights": Method("global", "local", "weight"),
    CLASSIC: Method("global", "random", "weight", per_block=True, mode="forward_mode"),
    "frozen blocks": Method("global", "frozen"),
}
UNTRAINED = ("checkpointing", "one jvp in plain torch")  # their gradients are those of PEER and CLASSIC

Batch = dict[str, Tensor]  # `inputs`, `labels` and side inputs


@dataclass
class Task:
    """A model and its data. With `test` batches it is trained, by AdamW for two epochs."""

    build: Callable[[], nn.Module]
    train: list[Batch]
    test: list[Batch]
    classes: int
    make_heads: Callable[..., list[nn.Module]] = heads.linear
    at: list[str] | None = None
    lr: float = 0.003


@cache
def list_tasks() -> dict[str, Task]:
    images, labels, *test = runpy.run_path(str(EXAMPLES / "own_model_forward_gradient.py"))["digits"]()
    digits = [
        [
            {"inputs": interpolate(x, 32).repeat(1, 3, 1, 1), "labels": y}
            for x, y in zip(*(tensor.split(64) for tensor in part), strict=True)
        ]
        for part in ((images, labels), test)
    ]
    texts = [{"inputs": batch.pop("input_ids"), **batch} for batch in LORA["load_batches"]()]
    mask = torch.arange(128) < torch.arange(72, 136, 8).unsqueeze(1)
    long = {"inputs": torch.randint(1000, 2000, (8, 128)), "attention_mask": mask.long(), "labels": torch.arange(8) % 4}
    cuts = ["layer1.1", *(f"layer{stage}.{unit}" for stage in (2, 3, 4) for unit in (0, 1)), "avgpool"]
    return {
        "ResNet-18": Task(partial(resnet.resnet18, num_classes=10), *digits, 10, heads.linear, cuts, 0.001),
        "MiniLM": Task(LORA["load_model"], texts[12:], texts[:12], 4),
        "DistilBERT": Task(partial(LORA["load_model"], "distilbert/distilbert-base-uncased"), [long], [], 4),
    }


def predict(model: Callable[..., Tensor], inputs: Tensor, **side: Tensor) -> Tensor:
    outputs = model(inputs, **{name: value for name, value in side.items() if name != "labels"})
    return getattr(outputs, "logits", outputs)


def backpropagate(model: nn.Module, **batch: Tensor) -> None:
    cross_entropy(predict(model, **batch), batch["labels"]).backward()


def follow_noise(model: nn.Module, **batch: Tensor) -> None:
    """The forward gradient of Baydin et al. in plain torch."""
    trained = {name: parameter for name, parameter in model.named_parameters() if parameter.requires_grad}
    noise = {name: torch.randn_like(parameter) for name, parameter in trained.items()}

    def loss(moved: dict[str, Tensor]) -> Tensor:
        logits = predict(lambda inputs, **side: functional_call(model, moved, inputs, side), **batch)
        return cross_entropy(logits, batch["labels"])

    with torch.no_grad(), sdpa_kernel(SDPBackend.MATH):
        slope = jvp(loss, (trained,), (noise,))[1]
    for name, parameter in trained.items():
        parameter.grad = slope * noise[name]


def prepare(task: Task, name: str, seed: int = 0) -> tuple[nn.Module, nn.Module, Callable[..., object]]:
    """Return a new model, the module whose parameters are trained, and the function that fills their `.grad`."""
    torch.manual_seed(seed)
    model = task.build()
    if name == "checkpointing":
        layers = ("BasicBlock", "BertLayer", "TransformerBlock")
        apply_activation_checkpointing(model, check_fn=lambda module: type(module).__name__ in layers)
    if name == "one jvp in plain torch":
        return model, replace_all_batch_norm_modules_(model), partial(follow_noise, model)
    if name not in METHODS:
        return model, model, partial(backpropagate, model)
    if name == CLASSIC:
        net = ForwardGradient([model], [None], METHODS[name])
    else:
        blocks, classifier = split(model, task.at)
        auxiliaries = task.make_heads(heads.shapes(blocks, **task.train[0]), task.classes)
        if not METHODS[name].trains_auxiliaries:
            auxiliaries = [None] * len(auxiliaries)
        net = ForwardGradient(blocks, [*auxiliaries, classifier], METHODS[name])
    return model, net, net.backward


def train(task: Task, name: str, seed: int) -> float:
    """Return the test accuracy in percent."""
    model, net, fill_gradients = prepare(task, name, seed)
    optimizer = torch.optim.AdamW(net.parameters(), task.lr)
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, 2 * len(task.train))
    for batch in 2 * task.train:
        optimizer.zero_grad()
        fill_gradients(**batch)
        optimizer.step()
        schedule.step()
    with torch.no_grad():
        right = [predict(model.eval(), **batch).argmax(1) == batch["labels"] for batch in task.test]
    return 100 * float(torch.cat(right).float().mean())


def compare(title: str, options: argparse.Namespace) -> Iterator[dict[str, object]]:
    """Yield a row for every method."""
    task = list_tasks()[title]

    def step(net: nn.Module, fill_gradients: Callable[..., object]) -> None:
        net.zero_grad()
        fill_gradients(**task.train[0])

    steps = {name: partial(step, *prepare(task, name)[1:]) for name in (PEER, *UNTRAINED, *METHODS)}
    times = pages.race(steps, options.turns)
    peaks = {name: peak_bytes(compute) for name, compute in steps.items()}
    for name in steps:
        row = {"model": title, "method": name, "CPU": pages.ratio(times[name], times[PEER])}
        row |= {"memory": peaks[name] / peaks[PEER], "CPU seconds": median(times[name]), "MiB": peaks[name] / 2**20}
        if task.test and options.seeds and name not in UNTRAINED:
            accuracies = [train(task, name, seed) for seed in range(options.seeds)]
            row |= {"accuracy (%)": mean(accuracies), "±": stdev(accuracies)}
        yield row


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    return {"table": [row for title in options.models for row in compare(title, options)]}


TEXT = """# Forward gradients beside their alternatives

Written by `python benchmarks/alternatives.py`. {environment}.

CPU time (the median over {turns} turns on one thread) and the peak memory of tensors are those of computing the
gradients for one batch, as ratios to backpropagation in plain torch. Accuracy is the mean and standard deviation over
{seeds} seeds, after two epochs of AdamW whose rate falls linearly. All methods have the same rate, which was not tuned.
Auxiliary nets are linear. Blocks and checkpoints are the residual blocks or the layers.

- ResNet-18: torchvision's, from scratch, on scikit-learn's digits at 32 pixels; batches of 64, 397 test images.
- MiniLM: six pretrained layers with LoRA of rank 8, on the docstrings of `examples/lora_forward_gradient.py`; batches
  of 16 × 24 tokens, 192 test texts.
- DistilBERT: six pretrained layers with LoRA of rank 8, on a padded batch of 8 × 128 random tokens.

{table}
"""

if __name__ == "__main__":
    pages.write("alternatives", TEXT, measure, models=["ResNet-18", "MiniLM", "DistilBERT"], turns=3, seeds=3)
