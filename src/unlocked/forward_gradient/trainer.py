"""Lets `transformers.Trainer` train, evaluate and save a net that holds a model of Hugging Face."""

import sys
from functools import partial
from inspect import Parameter, Signature
from typing import Any

import torch
from torch import Tensor, nn

from unlocked.forward_gradient import side_inputs
from unlocked.forward_gradient.losses import IGNORED, next_token_cross_entropy, token_cross_entropy
from unlocked.forward_gradient.parts import ModelPart

CAUSAL = "ForCausalLM"  # the `loss_type` by which the trainer knows not to count the first label of a text


def adapt(net: nn.Module) -> None:
    """Give a net what the trainer reads of a model. It drops all columns that `forward` does not name."""
    first = next(module for module in net.modules() if hasattr(module, "main_input_name"))
    names = {first.main_input_name, *side_inputs.list_names([first])} - {side_inputs.ANY, "inputs", "labels"}
    parameters = [Parameter(name, Parameter.POSITIONAL_OR_KEYWORD, default=None) for name in ("inputs", "labels")]
    parameters += [Parameter(name, Parameter.KEYWORD_ONLY, default=None) for name in sorted(names)]
    net.forward = partial(_forward, net)
    net.forward.__signature__ = Signature([*parameters, Parameter("side", Parameter.VAR_KEYWORD)])
    if net.loss in (next_token_cross_entropy, token_cross_entropy):
        net.loss_type = CAUSAL if net.loss is next_token_cross_entropy else None
    else:
        net.loss_type = getattr(_find_model(net), "loss_type", None)
    net._keys_to_ignore_on_save = None
    net.register_state_dict_post_hook(_leave_out_base_weights)
    net.register_state_dict_post_hook(_copy_tied_weights)
    net.register_load_state_dict_post_hook(_excuse_base_weights)


def _forward(net: nn.Module, *arguments: Any, num_items_in_batch: Any = None, **named: Any) -> Any:
    """Call the net. The trainer passes its count of labels, and expects this batch's share of the loss by name."""
    forward = partial(type(net).forward, net, *arguments, **named)
    if num_items_in_batch is None:
        return forward()
    counted = named["labels"][..., 1:] if getattr(net, "loss_type", None) == CAUSAL else named["labels"]
    share = (counted != IGNORED).sum() / max(num_items_in_batch, 1)
    if torch.is_grad_enabled():
        return {"loss": share * forward()}
    logits = forward(labels=None)
    return {"loss": share * net.loss(logits, named["labels"]), "logits": logits}


def _find_model(net: nn.Module) -> nn.Module:
    first = net.blocks[0]
    return first.shared.model if isinstance(first, ModelPart) else first


def _list_base_weights(net: nn.Module) -> set[str]:
    """Return the net's names of the frozen weights beneath the adapters of peft, if it has any."""
    model = _find_model(net)
    if not (adapters := {*getattr(model, "peft_config", ())}):
        return set()
    base = {p for name, p in model.named_parameters() if not p.requires_grad and adapters.isdisjoint(name.split("."))}
    return {name for name, parameter in net.named_parameters(remove_duplicate=False) if parameter in base}


def _leave_out_base_weights(net: nn.Module, state: dict[str, Tensor], prefix: str, _: Any) -> None:
    """Keep the base model out of the trainer's files, as peft does. Every other caller gets the whole state."""
    if sys._getframe(2).f_globals.get("__name__") == "transformers.trainer":  # which has no hook for this
        for name in _list_base_weights(net):
            state.pop(prefix + name, None)


def _excuse_base_weights(net: nn.Module, keys: Any) -> None:
    base_weights = _list_base_weights(net)
    keys.missing_keys[:] = [name for name in keys.missing_keys if name not in base_weights]


def _copy_tied_weights(net: nn.Module, state: dict[str, Tensor], prefix: str, _: Any) -> None:
    """Replace all but the first name of a parameter by a copy, since safetensors refuses shared memory."""
    for name in dict(net.named_parameters(remove_duplicate=False)).keys() - dict(net.named_parameters()):
        if (key := prefix + name) in state:
            state[key] = state[key].clone()
