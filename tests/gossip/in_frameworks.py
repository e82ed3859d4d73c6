"""A script for torchrun with two ranks, which trains in the framework that its argument names, and checks the results.

First comes the guide's snippet. Then a training with metrics and checkpoints, in which rank 0 stops early, is resumed.
"""

import os
import re
import sys
from pathlib import Path

import framework_laws
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

RANK = int(os.environ["RANK"])
INPUTS = torch.randn(64, 4, generator=torch.Generator().manual_seed(0))
DATASET = [(x, x[:3].argmax()) for x in INPUTS]
FOLDER = f"full/{RANK}"
FINAL = []  # weights that must be the same on both ranks


def flatten(tensors):
    return torch.cat([tensor.detach().flatten() for tensor in tensors])


def follow_guide(**names):
    guide = (Path(__file__).parents[2] / "docs" / "async_gossip.md").read_text()
    (snippet,) = [code for code in re.findall(r"```python\n(.*?)```", guide, re.S) if f"s.{sys.argv[1]} import" in code]
    before = flatten(names["model"].parameters())
    exec(snippet, names | {"torch": torch})
    FINAL.append(flatten(names["model"].parameters()))
    assert not torch.equal(before, FINAL[-1])


def in_lightning():
    import lightning
    import torchmetrics
    from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint

    from unlocked.gossip.frameworks.lightning import GossipCallback

    class Net(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = nn.Linear(4, 3)
            self.accuracy = torchmetrics.Accuracy("multiclass", num_classes=3)

        def on_train_start(self):
            self.first = flatten(self.parameters())

        def training_step(self, batch, _):
            self.accuracy(logits := self.layer(batch[0]), batch[1])
            self.log("accuracy", self.accuracy, on_step=False, on_epoch=True)
            return nn.functional.cross_entropy(logits, batch[1])

        def test_step(self, *_):
            pass

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    def fit(*callbacks, folder=FOLDER, **options):
        callback = GossipCallback()
        saver = ModelCheckpoint(folder, "{epoch}", monitor="accuracy", mode="max", save_top_k=-1)
        trainer = lightning.Trainer(devices=1, max_epochs=6, logger=False, callbacks=[callback, saver, *callbacks])
        trainer.fit(model := Net(), DataLoader(DATASET, 8), **options)
        FINAL.append(flatten(model.parameters()))
        assert callback.averaged == 2
        return trainer, model, callback.gossip.statistics()["steps"]

    follow_guide(model=Net(), dataset=DATASET, lightning=lightning)
    trainer, model, steps = fit(EarlyStopping("accuracy", min_delta=2, patience=1 + 3 * RANK))
    assert steps == (8, 20)[RANK]
    trainer.test(model, DataLoader(DATASET), ckpt_path="best")
    assert torch.equal(flatten(model.parameters()), flatten(torch.load(trainer.ckpt_path)["state_dict"].values()))
    _, model, steps = fit(ckpt_path=(path := f"{FOLDER}/epoch=1.ckpt"))
    assert steps == 24
    assert torch.equal(model.first, torch.load(path)["callbacks"]["GossipCallback"]["x"])
    with pytest.raises(ValueError, match="must be each worker's own"):
        fit(folder="shared")
    torch.distributed.init_process_group("gloo", f"file://{os.getcwd()}/store", rank=RANK, world_size=2)
    fit(EarlyStopping("accuracy", min_delta=2, patience=1 + RANK))  # metrics leave the script's own group alone
    torch.distributed.destroy_process_group()


def in_transformers():
    import transformers

    from unlocked.gossip.frameworks.transformers import GossipCallback

    sizes = {"vocab_size": 4, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1}
    config = transformers.BertConfig(num_attention_heads=1, num_labels=3, **sizes)
    net = transformers.BertForSequenceClassification
    dataset = [{"input_ids": x.argsort(), "labels": y} for x, y in DATASET]

    def train(patience, resume=None):
        callback = GossipCallback()
        often = {"eval_strategy": "epoch", "save_strategy": "epoch", "num_train_epochs": 5, "learning_rate": 0.01}
        best = {"load_best_model_at_end": True, "metric_for_best_model": "constant"}  # the first epoch stays the best
        trainer = transformers.Trainer(
            model := net(config),
            transformers.TrainingArguments(FOLDER, seed=RANK, **often, **best),
            train_dataset=dataset,
            eval_dataset=dataset[:8],
            compute_metrics=lambda _: {"constant": 1.0},
            callbacks=[callback, transformers.EarlyStoppingCallback(patience)],
        )
        trainer.train(resume)
        FINAL.append(flatten(model.parameters()))
        assert callback.averaged == 2
        return callback.gossip.statistics()["steps"]

    follow_guide(model=net(config), dataset=dataset, transformers=transformers)
    assert train(patience=1 + 2 * RANK) == (8, 16)[RANK]
    best = [flatten(net.from_pretrained(f"full/{rank}/checkpoint-4").parameters()) for rank in (0, 1)]
    torch.testing.assert_close(FINAL[-1], sum(best) / 2)
    assert train(patience=9, resume=True) == 20
    trainer = transformers.Trainer(net(config), transformers.TrainingArguments(FOLDER), train_dataset=dataset)
    trainer.add_callback(GossipCallback())  # too late to share out the batches
    with pytest.raises(ValueError, match="shard"):
        trainer.train()


def in_accelerate():
    from unlocked.gossip.frameworks.accelerate import GossipAccelerator

    def build():
        model = nn.Linear(4, 3)
        return model, torch.optim.Adam(model.parameters(), lr=0.1), DataLoader(DATASET, 8, shuffle=True)

    follow_guide(**dict(zip(("model", "optimizer", "loader"), build(), strict=True)), loss_fn=nn.CrossEntropyLoss())
    accelerator = GossipAccelerator(gradient_accumulation_steps=2)
    model, optimizer, loader = accelerator.prepare(*build())
    torch.save(torch.cat([x for x, _ in loader]), f"seen-{RANK}")
    with accelerator.start_gossip(model, optimizer) as gossip:
        assert len(torch.cat([torch.load(f"seen-{rank}") for rank in (0, 1)]).unique(dim=0)) == 64
        for epoch in range(2 + 3 * RANK):
            for x, y in loader:
                with accelerator.accumulate(model):
                    accelerator.backward(nn.functional.cross_entropy(model(x), y))
                    optimizer.step()
                    optimizer.zero_grad()
                assert torch.equal(accelerator.gather_for_metrics(y), y)
            accelerator.save_state(f"epoch-{epoch}")
            torch.save(flatten(model.parameters()), f"weights-{epoch}-{RANK}")
        accelerator.load_state("epoch-0")
        assert gossip.average_() == 2
    torch.testing.assert_close(flatten(model.parameters()), sum(torch.load(f"weights-0-{rank}") for rank in (0, 1)) / 2)
    accelerator = GossipAccelerator()
    model, optimizer, _ = accelerator.prepare(*build())
    accelerator.load_state("epoch-1")
    assert torch.equal(flatten(model.parameters()), torch.load(f"weights-1-{RANK}"))
    with accelerator.start_gossip(model, optimizer) as gossip:
        assert gossip.statistics()["steps"] == 4
        assert torch.equal(flatten(model.parameters()), torch.load(f"epoch-1/rank_{RANK}/gossip.pt")["x"])


if __name__ == "__main__":
    torch.manual_seed(RANK)
    {"lightning": in_lightning, "transformers": in_transformers, "accelerate": in_accelerate}[sys.argv[1]]()
    framework_laws.check(sys.argv[1], RANK)
    torch.save(flatten(FINAL), f"final-{RANK}")
