"""Fine-tunes a pretrained text encoder with LoRA by a local guess. Needs `transformers` and `peft`; downloads 90 MB.

    python examples/lora_forward_gradient.py

The task is to tell from which of four packages of Python's standard library a docstring comes.
"""

import ast
import random
import sysconfig
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForSequenceClassification, AutoTokenizer

from unlocked.forward_gradient import ForwardGradient, Method, heads, split

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
PACKAGES = ("asyncio", "email", "logging", "unittest")


def load_batches() -> list[dict[str, torch.Tensor]]:
    """Return padded batches of `input_ids`, `attention_mask` and `labels`."""
    labels = {}
    for label, package in enumerate(PACKAGES):
        for file in sorted(Path(sysconfig.get_path("stdlib"), package).glob("*.py")):
            functions = [node for node in ast.walk(ast.parse(file.read_bytes())) if isinstance(node, ast.FunctionDef)]
            labels |= dict.fromkeys(filter(None, map(ast.get_docstring, functions)), label)
    texts = random.Random(0).sample([*labels], len(labels))
    tokenize = AutoTokenizer.from_pretrained(MODEL)
    batches = []
    for start in range(0, len(texts), 16):
        part = texts[start : start + 16]
        tokens = tokenize(part, padding=True, truncation=True, max_length=24, return_tensors="pt")
        batches.append({**tokens, "labels": torch.tensor([labels[text] for text in part])})
    return batches


def load_model(name: str = MODEL) -> torch.nn.Module:
    model = AutoModelForSequenceClassification.from_pretrained(name, num_labels=len(PACKAGES))
    return get_peft_model(model, LoraConfig(task_type="SEQ_CLS", r=8, target_modules="all-linear")).train()


if __name__ == "__main__":
    torch.manual_seed(0)
    batches = load_batches()
    test, train = batches[:12], batches[12:]
    model = load_model()

    blocks, classifier = split(model)  # a block for each layer
    auxiliaries = [*heads.linear(heads.shapes(blocks, **train[0]), classes=len(PACKAGES)), classifier]
    net = ForwardGradient(blocks, auxiliaries, Method("global", "local", "weight"))
    optimizer = torch.optim.AdamW(net.parameters(), lr=0.003)
    for batch in 2 * train:
        net.backward(**batch)
        optimizer.step()

    with torch.no_grad():
        right = [model.eval()(**batch).logits.argmax(1) == batch["labels"] for batch in test]
    print(f"test accuracy {torch.cat(right).float().mean():.1%}")
