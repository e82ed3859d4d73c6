"""The laws of the frameworks, for the two ranks of `in_frameworks.py`.

Two workers see each sample as often as under the framework's own DDP. One worker has the bits of the framework alone.
"""

import itertools
import json
import os
from pathlib import Path

import torch
from torch import nn
from torch.utils import data

from unlocked.gossip.frameworks.worker import take_over_launch

SAMPLES = [{"x": torch.tensor([float(k)])} for k in range(16)]


class Stream(data.IterableDataset):
    def __iter__(self):
        return (SAMPLES[k] for k in torch.randperm(16))

    def __len__(self):
        return 16


class Shuffled(data.Sampler):
    def __iter__(self):
        return iter(torch.randperm(16).tolist())

    def __len__(self):
        return 16


LOADERS = {
    "shuffled": lambda: data.DataLoader(SAMPLES, 4, shuffle=True),
    "own order": lambda: data.DataLoader(SAMPLES, 4, sampler=[*range(15, -1, -1)]),
    "weighted": lambda: data.DataLoader(SAMPLES, 4, sampler=data.WeightedRandomSampler(range(1, 17), 16, False)),
    "own sampler": lambda: data.DataLoader(SAMPLES, 4, sampler=Shuffled()),
    "stream": lambda: data.DataLoader(Stream(), 4),
}


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(1, 4), nn.Dropout(), nn.Tanh())
        self.seen = []
        self.weights = []

    def forward(self, x):
        self.seen += x.flatten().int().tolist()
        self.weights.append(self.layers[0].weight.tolist())
        return {"loss": self.layers(x / 16).square().mean()}


def in_accelerate(loader, gossips, seed, folder, batches=None):  # noqa: ARG001
    from accelerate import Accelerator

    from unlocked.gossip.frameworks.accelerate import GossipAccelerator

    torch.manual_seed(seed)
    accelerator = GossipAccelerator() if gossips else Accelerator()
    net, optimizer, loader = accelerator.prepare(net := Net(), torch.optim.SGD(net.parameters(), 0.1), loader)
    gossip = gossips and accelerator.start_gossip(net, optimizer)
    for batch in itertools.chain.from_iterable(itertools.islice(loader, batches) for _ in range(2)):
        accelerator.backward(net(**batch)["loss"])
        optimizer.step()
        optimizer.zero_grad()
    if gossip:
        gossip.average_()
        gossip.close()
    return net


def in_transformers(loader, gossips, seed, folder, resume=None):
    from transformers import Trainer, TrainingArguments

    from unlocked.gossip.frameworks.transformers import GossipCallback

    torch.manual_seed(seed)
    callbacks = [GossipCallback()] if gossips else []
    arguments = TrainingArguments(folder, seed=seed, num_train_epochs=2, per_device_train_batch_size=4, save_steps=2)
    Trainer(net := Net(), arguments, train_dataset=loader.dataset, callbacks=callbacks).train(resume)
    return net


def in_lightning(loader, gossips, seed, folder):
    import lightning

    from unlocked.gossip.frameworks.lightning import GossipCallback

    class Module(Net, lightning.LightningModule):
        def training_step(self, batch, _):
            self.log("loss", loss := self(**batch)["loss"])
            return loss

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)

    lightning.seed_everything(seed // 2)  # as under DDP, ranks need the same
    callbacks = [*([GossipCallback()] if gossips else []), lightning.pytorch.callbacks.WeightAveraging()]
    logger = lightning.pytorch.loggers.CSVLogger(folder)
    lightning.Trainer(max_epochs=2, callbacks=callbacks, logger=logger, log_every_n_steps=1).fit(
        net := Module(), loader
    )
    assert Path(logger.log_dir, "metrics.csv").is_file()
    return net


FRAMEWORKS = {
    "accelerate": (in_accelerate, ["shuffled", "weighted", "own sampler", "stream"]),
    "transformers": (in_transformers, ["shuffled", "stream"]),
    "lightning": (in_lightning, ["shuffled", "own order"]),
}


def check(framework, rank):
    train, kinds = FRAMEWORKS[framework]
    store = take_over_launch()[0]
    orders = []
    for kind, seed in [("shuffled", 2), *((kind, 0) for kind in kinds)]:
        net = train(LOADERS[kind](), True, seed + rank, f"laws/{rank}")
        store.set(f"{kind}{seed}{rank}", json.dumps([net.seen, net.layers[0].weight.tolist()]))
        theirs, weights = json.loads(store.get(f"{kind}{seed}{1 - rank}"))
        assert sorted(net.seen[:8] + theirs[:8]) == sorted(net.seen[8:] + theirs[8:]) == [*range(16)], kind
        assert net.seen[:8] != net.seen[8:], kind
        assert weights == net.layers[0].weight.tolist()
        orders.append(net.seen)
    assert orders[0] != orders[1]
    if framework == "accelerate":
        seen = train(LOADERS["shuffled"](), True, rank, "", batches=1).seen
        assert seen[:4] != seen[4:]
    take_over_launch.cache_clear()  # the launch is hidden by now, so each process is alone
    assert "RANK" not in os.environ
    for kind in kinds[rank::2]:
        with_us, without = (train(LOADERS[kind](), gossips, 5, f"{gossips}/{rank}") for gossips in (True, False))
        assert (with_us.seen, with_us.weights) == (without.seen, without.weights), kind
    if framework == "transformers":  # the folder of its output has another training's checkpoint of this step
        assert (
            train(LOADERS[kind](), True, 5, f"laws/{rank}", f"True/{rank}/checkpoint-2").weights[0]
            == without.weights[2]
        )
