"""Models that are less simple than most, and the tasks in which ranks train them with `AsyncGossip`."""

import logging
import os
import time
from collections.abc import Callable
from logging.handlers import BufferingHandler
from typing import Any

import psutil
import torch
import torch.distributed as dist
from gossiping import begin, fail, gradient
from torch import Tensor, nn

from unlocked.gossip import AsyncGossip
from unlocked.gossip.distributed.exchange import Memory

Training = tuple[nn.Module, torch.optim.Optimizer, Callable[[], Tensor]]  # the last one computes a loss


def of_weights(*weights: Tensor) -> Training:
    model = nn.ParameterList(weights)
    return model, torch.optim.SGD(model.parameters(), lr=0.1), lambda: sum(map(noisy_loss, model))


def noisy_loss(p: Tensor) -> Tensor:
    return (p - torch.randn(p.shape)).abs().square().sum()


def mixed() -> Training:
    kinds = (torch.bfloat16, torch.float32, torch.float16, torch.float64, torch.complex64, torch.complex128)
    return of_weights(*(torch.randn(3, 2, dtype=kind) for kind in kinds), torch.randn(()), torch.empty(0))


def halves() -> Training:
    return of_weights(torch.randn(5, dtype=torch.bfloat16), torch.randn(4, dtype=torch.float16))


def sparse() -> Training:
    model = nn.Embedding(10, 3, sparse=True)
    return model, torch.optim.SparseAdam(model.parameters(), lr=0.1), lambda: noisy_loss(model(torch.randint(10, (6,))))


def strided() -> Training:
    """Channels-last weights, weights with gaps, and gradients with other strides than their weights."""
    image = torch.randn(2, 3, 2, 2).to(memory_format=torch.channels_last)
    model, optimizer, loss = of_weights(image, torch.randn(4, 6)[:, ::2], torch.randn(3, 4))
    model[2].register_post_accumulate_grad_hook(lambda p: setattr(p, "grad", p.grad.t().contiguous().t()))
    return model, optimizer, loss


def outside() -> Training:
    """The optimiser also trains a parameter and a plain tensor that the module lacks."""
    model, optimizer, loss = of_weights(torch.randn(3))
    others = [nn.Parameter(torch.randn(())), torch.randn(2, requires_grad=True)]
    optimizer.add_param_group({"params": others})
    return model, optimizer, lambda: loss() + sum(map(noisy_loss, others))


def tied() -> Training:
    """Two layers share a parameter, and two parameters share their memory."""
    model = nn.Sequential(nn.Linear(3, 3), nn.Linear(3, 3), nn.Linear(3, 3))
    model[1].weight = model[0].weight
    model[2].weight = nn.Parameter(model[0].weight.data.t())
    return model, torch.optim.AdamW(model.parameters(), lr=0.01), lambda: noisy_loss(model(torch.randn(4, 3)))


TRAININGS = {one.__name__: one for one in (mixed, halves, sparse, strided, outside, tied)}


def numbers(optimizer: torch.optim.Optimizer) -> list[complex]:
    return [value for group in optimizer.param_groups for p in group["params"] for value in p.flatten().tolist()]


def train_all(rank: int) -> dict[str, Any]:
    """Train each of `TRAININGS`; return its values at the start, before and after `average_`, and the averagings."""
    results = {}
    for name, make in TRAININGS.items():
        torch.manual_seed(rank)
        model, optimizer, loss = make()
        with AsyncGossip(model, optimizer, rate=4.0) as gossip:
            start = numbers(optimizer)
            for _ in range(10):
                optimizer.zero_grad()
                loss().backward()
                gossip.step()
                dist.barrier()
            before = numbers(optimizer)
            gossip.load_state_dict(gossip.state_dict())
            model.load_state_dict(gossip.mean())
            results[name] = start, before, gossip.average_(), numbers(optimizer)
    return results


def unfreeze(rank: int, far: bool) -> dict[str, Any]:
    """Add a frozen weight to the optimiser, on rank 0 and then on rank 1; train until the two have averaged again."""
    if far:
        Memory.map_peer = lambda *_: None
    model = nn.ParameterList([torch.zeros(3), torch.zeros(2)])
    model[0].requires_grad_(False)
    optimizer = torch.optim.SGD([model[1]], lr=0.1)

    def step() -> None:
        optimizer.zero_grad()
        sum((1 + rank) * p.sum() for p in model).backward()
        optimizer.step()

    with AsyncGossip(model, optimizer, compression=8) as gossip:
        for turn in range(2):
            if turn == rank:
                optimizer.add_param_group({"params": [model[0].requires_grad_(True)]})
            step()
            dist.barrier()
        before = gossip.statistics()["averagings"]
        done = torch.zeros(())
        while done < 2:
            step()
            time.sleep(0.01)
            dist.all_reduce(done.fill_(gossip.statistics()["averagings"] > before + 1))
        return {"workers": gossip.average_(), "values": numbers(optimizer), "failed": gossip.statistics()["failed"]}


def warnings() -> Callable[[], list[str]]:
    """Return a function that returns the warnings of gossip since this call."""
    logging.getLogger("unlocked.gossip").addHandler(handler := BufferingHandler(1000))
    return lambda: [record.getMessage() for record in handler.buffer]


def keep_buffers(rank: int) -> dict[str, Any]:
    """Give buffers of many kinds and a frozen copy other values on each rank, then call `mean` and `average_`."""
    said = warnings()
    model = nn.ModuleDict({name: nn.Module() for name in ("plain", "cache", "lazy", "graph")})
    model.net = nn.Linear(2, 2)
    model.teacher = nn.Linear(1, 1, bias=False).bfloat16().requires_grad_(False)
    model.cache.register_buffer("table", torch.zeros(2 + rank), persistent=False)
    model.lazy.register_buffer("seen", None)
    model.graph.register_buffer("edges", torch.eye(2).to_sparse())
    model.plain.register_buffer("positions", torch.tensor([rank]).expand(2))
    model.plain.register_buffer("short", torch.tensor([rank], dtype=torch.int16))
    with AsyncGossip(model, torch.optim.SGD(model.net.parameters(), lr=0.1)) as gossip:
        started = model.plain.positions.tolist() + model.plain.short.tolist()
        model.teacher.weight.data.fill_(rank)
        model.cache.register_buffer("length", torch.tensor(2 + rank))
        model.lazy.seen = torch.ones(1) if rank else None
        model.graph.edges = torch.eye(2).to_sparse() * (1 + rank)
        with torch.inference_mode():
            model.plain.register_buffer("inferred", torch.tensor([2.0 * rank]))
        for name, value in {
            "flag": torch.tensor([rank == 0, rank == 1]),
            "count": torch.tensor(2**60 + 1 + rank),
            "phase": torch.tensor([2j * rank]),
            "broken": torch.tensor([torch.nan if rank == 0 else 3.0]),
            "empty": torch.empty(0),
        }.items():
            model.plain.register_buffer(name, value)
        dist.barrier()
        mean = float(gossip.mean()["teacher.weight"])
        gossip.load_state_dict(gossip.state_dict())
        dist.barrier()
        workers = [gossip.average_(), gossip.average_()]
    values = {
        name: own.to_dense().tolist() for name, own in (*model.named_buffers(), *model.teacher.named_parameters())
    }
    return {"started": started, "mean": mean, "workers": workers, "values": values, "said": said()}


def upset_the_service(rank: int) -> dict[str, Any]:
    """Send the service a report that it cannot handle, train on, and wait for its end."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # the service prints its error
    model, gossip = begin(rank)
    with gossip:
        dist.barrier()
        if rank == 0:
            gossip._service.say("timed")
            gossip._wait(lambda: gossip._service.failure, 100.0)
        error = fail(gossip.average_)
        gradient(model)
        gossip.step()
        deadline = time.monotonic() + 100
        while psutil.Process().children() and time.monotonic() < deadline:
            time.sleep(0.01)
        return {"error": error, "state": gossip.statistics()["gossip"], "left": len(psutil.Process().children())}


def fine_tune(rank: int) -> dict[str, Any]:
    """Fine-tune DistilBERT in bfloat16 with float32 adapters. Each rank sees its own sentences."""
    import peft
    import transformers

    name = "distilbert/distilbert-base-uncased"
    torch.manual_seed(rank)
    base = transformers.AutoModelForSequenceClassification.from_pretrained(name).bfloat16()
    model = peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", target_modules=["q_lin", "v_lin"]))
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    words = ("awful", "great", "boring", "lovely")
    labels = torch.tensor([0, 1, 0, 1])

    def sentences(thing: str) -> Any:
        return tokenizer([f"the {thing} was {word}" for word in words], return_tensors="pt", padding=True)

    trained = [p for p in model.parameters() if p.requires_grad]
    optimizer = torch.optim.AdamW(trained, lr=1e-3)
    losses = []
    with AsyncGossip(model, optimizer, rate=2.0, timeout=300) as gossip:
        for _ in range(25):
            optimizer.zero_grad()
            loss = model(**sentences(("film", "meal")[rank]), labels=labels).loss
            loss.backward()
            gossip.step()
            losses.append(loss.item())
        workers = gossip.average_()
    return {
        "types": sorted({str(p.dtype) for p in trained}),
        "losses": losses,
        "workers": workers,
        "averagings": gossip.statistics()["averagings"],
        "sums": [float(p.detach().double().sum()) for p in trained],
        "predicted": model.eval()(**sentences("book")).logits.argmax(1).tolist(),
    }
