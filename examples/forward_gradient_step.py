"""One step of the paper's method in plain torch: global target, local guess, weight perturbation (eq. 4)."""

import torch
from torch.func import functional_call, jvp
from torch.nn.functional import cross_entropy


def fill_gradients(blocks, auxiliaries, inputs, labels):
    """Set `.grad` as `Method("global", "local", "weight", per_block=True)` does. No gradient crosses a block."""
    for k, (block, auxiliary) in enumerate(zip(blocks, auxiliaries, strict=True)):
        block.zero_grad()
        auxiliary.zero_grad()
        outputs = block(inputs)
        cross_entropy(auxiliary(outputs), labels).backward()  # the guess G; exact in the last block
        if k + 1 < len(blocks):
            weights = {name: p.detach() for name, p in block.named_parameters()}
            guess = {name: p.grad for name, p in block.named_parameters()}
            rest = torch.nn.Sequential(*blocks[k + 1 :], auxiliaries[-1])

            def global_loss(weights, block=block, rest=rest, inputs=inputs):
                return cross_entropy(rest(functional_call(block, weights, inputs)), labels)

            with torch.no_grad():
                _, derivative = jvp(global_loss, (weights,), (guess,))  # <T, G>, without ever forming the target T
            coefficient = derivative / (sum(g.square().sum() for g in guess.values()) + 1e-16)
            for p in block.parameters():
                p.grad *= coefficient  # eq. 1
        inputs = outputs.detach()
