"""Lets `transformers.Trainer` train, evaluate and save a net that holds a model of Hugging Face."""

from functools import partial
from inspect import Parameter, Signature
from typing import Any

import torch
from torch import Tensor, nn

from unlocked.forward_gradient import side_inputs
from unlocked.forward_gradient.losses import IGNORED


def adapt(net: nn.Module) -> None:
    """Give a net's `forward` the names of the model's arguments, since the trainer drops all other columns."""
    first = next(module for module in net.modules() if hasattr(module, "main_input_name"))
    names = {first.main_input_name, *side_inputs.list_names([first])} - {side_inputs.ANY, "inputs", "labels"}
    parameters = [Parameter(name, Parameter.POSITIONAL_OR_KEYWORD, default=None) for name in ("inputs", "labels")]
    parameters += [Parameter(name, Parameter.KEYWORD_ONLY, default=None) for name in sorted(names)]
    net.forward = partial(_forward, net)
    net.forward.__signature__ = Signature([*parameters, Parameter("side", Parameter.VAR_KEYWORD)])
    net.register_state_dict_post_hook(_copy_tied_weights)


def _forward(net: nn.Module, *arguments: Any, num_items_in_batch: Any = None, **named: Any) -> Any:
    """Call the net. The trainer passes its count of labels, and expects this batch's share of the loss by name."""
    forward = partial(type(net).forward, net, *arguments, **named)
    if num_items_in_batch is None:
        return forward()
    share = (named["labels"] != IGNORED).sum() / max(num_items_in_batch, 1)
    if torch.is_grad_enabled():
        return {"loss": share * forward()}
    logits = forward(labels=None)
    return {"loss": share * net.loss(logits, named["labels"]), "logits": logits}


def _copy_tied_weights(net: nn.Module, state: dict[str, Tensor], prefix: str, _: Any) -> None:
    """Replace all but the first name of a parameter by a copy, since safetensors refuses shared memory."""
    for name in dict(net.named_parameters(remove_duplicate=False)).keys() - dict(net.named_parameters()):
        if (key := prefix + name) in state:
            state[key] = state[key].clone()
