"""Compares the ways to fine-tune a pretrained language model: time, memory, and the loss after equal time.

Run `python benchmarks/language_models.py`; it takes half an hour of one core, needs the extra `frameworks`, and
downloads two models. It writes `benchmarks/results/language_models.json` and `language_models.md`.
"""

import argparse
import ast
import itertools
import random
import sysconfig
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import mean, median, stdev

import pages
import torch
from peft import LoraConfig, get_peft_model
from torch import Tensor, nn
from transformers import AutoModelForCausalLM, AutoTokenizer

from unlocked.forward_gradient import ForwardGradient, Method, heads, split
from unlocked.forward_gradient.losses import next_token_cross_entropy
from unlocked.forward_gradient.memory import peak_bytes

TRAINED = "distilbert/distilgpt2"
SHAPES = {TRAINED: (4, 64), "HuggingFaceTB/SmolLM2-135M-Instruct": (2, 256)}  # texts and tokens of a batch
PACKAGES = ("asyncio", "concurrent", "email", "http", "importlib", "logging", "multiprocessing", "unittest", "xml")
PEER = "backpropagation"
MEZO = "MeZO in plain torch"
METHODS = {
    "local learning": Method("local", "local"),
    "local guess": Method("global", "local", "weight"),
    "random guess, forward mode": Method("global", "random", "weight", per_block=True, mode="forward_mode"),
    "random guess, finite differences": Method("global", "random", "weight", per_block=True, mode="finite_differences"),
}
RATES = {  # around the best ones of a first trial
    PEER: (0.001, 0.003, 0.01),
    "local learning": (0.0003, 0.001, 0.003),
    "local guess": (0.001, 0.003, 0.01),
    **{name: (0.003, 0.01, 0.03) for name in METHODS if "random" in name},
}
HELD_OUT = 8  # batches that choose the rate, and as many for the reported loss


def load_batches(model: str) -> list[Tensor]:
    """Return docstrings of Python's standard library, shuffled and packed into batches of tokens."""
    files = [file for name in PACKAGES for file in sorted(Path(sysconfig.get_path("stdlib"), name).rglob("*.py"))]
    nodes = [node for file in files for node in ast.walk(ast.parse(file.read_bytes()))]
    texts = sorted({ast.get_docstring(node) for node in nodes if isinstance(node, ast.FunctionDef)} - {None})
    random.Random(0).shuffle(texts)
    tokenize = AutoTokenizer.from_pretrained(model)
    encoded = tokenize(texts, truncation=True).input_ids
    tokens = torch.tensor([token for row in encoded for token in (*row, tokenize.eos_token_id)])
    rows, length = SHAPES[model]
    return [part.view(rows, length) for part in tokens.split(rows * length)[:-1]]


def load_model(name: str) -> nn.Module:
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32, use_cache=False)
    for module in model.modules():
        if isinstance(module, nn.Dropout):
            module.p = 0  # as MeZO needs it
    return get_peft_model(model, LoraConfig(task_type="CAUSAL_LM", r=8, target_modules="all-linear")).train()


@torch.no_grad()
def step_mezo(model: nn.Module, tokens: Tensor, step: float = 1e-3, lr: float = 1e-5) -> None:
    """Take one step of Malladi et al. (2023), which draws the noise again from its seed and never stores it."""
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    seed = int(torch.randint(2**31, ()))

    def move(amount: float) -> None:
        generator = torch.Generator().manual_seed(seed)
        for parameter in trained:
            parameter.add_(torch.randn(parameter.shape, generator=generator), alpha=amount)

    move(step)
    up = model(input_ids=tokens, labels=tokens).loss
    move(-2 * step)
    down = model(input_ids=tokens, labels=tokens).loss
    move(step - lr * float(up - down) / (2 * step))


def prepare(model: nn.Module, name: str, optimizer: torch.optim.Optimizer) -> Callable[[Tensor], None]:
    """Return the function that trains the model on one batch by this method."""
    if name == MEZO:
        return partial(step_mezo, model)
    if name == "with checkpointing":
        model.activation_checkpointing_enable()
    net = model
    if method := METHODS.get(name):
        blocks, auxiliaries = [model], [None]
        if method.guess == "local":
            blocks, classifier = split(model)
            auxiliaries = [*heads.language_model(blocks), classifier]
        net = ForwardGradient(blocks, auxiliaries, method, next_token_cross_entropy)

    def step(tokens: Tensor) -> None:
        loss = net(input_ids=tokens, labels=tokens)
        loss = loss if method else loss.loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()

    return step


@torch.no_grad()
def evaluate(model: nn.Module, batches: list[Tensor]) -> float:
    return mean(float(model(input_ids=tokens, labels=tokens).loss) for tokens in batches)


def train(name: str, lr: float, seed: int, batches: list[Tensor], seconds: float) -> dict[str, float]:
    """Train for so many seconds of CPU time, by AdamW with a rate that falls linearly in time."""
    torch.manual_seed(seed)
    model = load_model(TRAINED)
    optimizer = torch.optim.AdamW(model.parameters(), lr)
    step = prepare(model, name, optimizer)
    order = itertools.cycle(random.Random(seed).sample(batches[2 * HELD_OUT :], len(batches) - 2 * HELD_OUT))
    start, steps = time.process_time(), 0
    while (spent := time.process_time() - start) < seconds:
        optimizer.param_groups[0]["lr"] = lr * (1 - spent / seconds)
        step(next(order))
        steps += 1
    validation, test = (evaluate(model, batches[first : first + HELD_OUT]) for first in (0, HELD_OUT))
    return {"rate": lr, "steps": steps, "validation": validation, "test": test}


def compare_losses(options: argparse.Namespace) -> Iterator[dict[str, object]]:
    batches = load_batches(TRAINED)
    yield {"method": "before training", "loss": evaluate(load_model(TRAINED), batches[HELD_OUT : 2 * HELD_OUT])}
    for name, rates in RATES.items():
        tried = [train(name, lr, 0, batches, options.seconds) for lr in rates]
        best = min(tried, key=lambda run: run["validation"])
        runs = [best, *(train(name, best["rate"], seed, batches, options.seconds) for seed in range(1, options.seeds))]
        losses = [run["test"] for run in runs]
        row = {"method": name, "loss": mean(losses), "±": stdev(losses), "steps": median(run["steps"] for run in runs)}
        yield row | {"validation by rate": ", ".join(f"{run['rate']:g}: {run['validation']:.3f}" for run in tried)}


def compare_costs(title: str, options: argparse.Namespace) -> Iterator[dict[str, object]]:
    tokens = load_batches(title)[0]
    steps = {}
    for name in (PEER, "with checkpointing", *METHODS, MEZO):
        model = load_model(title)
        steps[name] = partial(prepare(model, name, torch.optim.SGD(model.parameters(), 1e-5)), tokens)
    times = pages.race(steps, options.turns)
    weights = sum(parameter.nbytes for parameter in model.parameters())
    peaks = {name: weights + peak_bytes(step) for name, step in steps.items()}
    for name in steps:
        row = {"model": title.partition("/")[2], "method": name, "CPU": pages.ratio(times[name], times[PEER])}
        row |= {"memory": peaks[name] / peaks[PEER], "CPU to MeZO": pages.ratio(times[name], times[MEZO])}
        row |= {"memory to MeZO": peaks[name] / peaks[MEZO], "seconds": median(times[name])}
        yield row | {"MiB beside the weights": (peaks[name] - weights) / 2**20}


def measure(options: argparse.Namespace) -> dict[str, pages.Rows]:
    costs = [row for title in SHAPES for row in compare_costs(title, options)]
    return {"costs": costs, "losses": [*compare_losses(options)]}


TEXT = """# Fine-tuning a language model

Written by `python benchmarks/language_models.py`. {environment}.

The models are pretrained, in float32, without dropout, and have LoRA of rank 8 on all linear layers. The text is
docstrings of Python's standard library, in batches of 4 × 64 tokens for distilgpt2 and 2 × 256 for SmolLM2. Local
losses are those of `heads.language_model`, with a block for each layer. Random guesses move the whole model.

CPU time (the median over {turns} turns on one thread) and the peak memory of tensors, with the model's weights, are
those of one step of SGD, as ratios to backpropagation and to MeZO in plain torch.

{costs}

The loss of distilgpt2 on 32 held-out rows after {seconds:g} seconds of AdamW, whose rate falls linearly: mean and
standard deviation over {seeds} seeds. Each method has the best of three rates, chosen with seed 0 on 32 other rows.

{losses}
"""

if __name__ == "__main__":
    pages.write("language_models", TEXT, measure, turns=5, seeds=3, seconds=30.0)
