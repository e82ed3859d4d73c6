"""Tests models of Hugging Face, tiny and with random weights, against plain torch."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, heads, losses, split

SIZES = {"hidden_size": 8, "num_hidden_layers": 3, "num_attention_heads": 2, "intermediate_size": 16, "num_labels": 3}
TEXT = {"vocab_size": 20, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 1}
MODELS = {  # the configuration, and the loss
    "BertForSequenceClassification": (TEXT, cross_entropy),
    "BertForTokenClassification": (TEXT, losses.token_cross_entropy),
    "GPT2LMHeadModel": (TEXT, losses.next_token_cross_entropy),
    "LlamaForCausalLM": (TEXT | {"attention_dropout": 0.1}, losses.next_token_cross_entropy),
    "LlamaForSequenceClassification": (TEXT, cross_entropy),
    "BloomForCausalLM": (TEXT, losses.next_token_cross_entropy),  # its layers return tuples
    "ViTForImageClassification": ({"image_size": 8, "patch_size": 4, "hidden_dropout_prob": 0.1}, cross_entropy),
}
BACKPROPAGATION = Method("global", "global")


def build(name, lora=False, **options):
    import peft
    import transformers

    torch.manual_seed(0)
    kind = getattr(transformers, name)
    model = kind(kind.config_class(**SIZES | MODELS.get(name, [TEXT])[0] | options))
    if lora:
        model = peft.get_peft_model(model, peft.LoraConfig(r=2, target_modules="all-linear", init_lora_weights=False))
    return model.double().train()


def make_batch(name, tokens):
    labels = torch.arange(4) % 3
    if "Image" in name:
        return {"pixel_values": torch.randn(4, 3, 8, 8).double(), "labels": labels}
    mask = torch.arange(tokens) < torch.tensor([[2], [tokens], [4], [3]])
    numbers = torch.randint(2, 20, (4, tokens)) * mask
    if "Sequence" not in name:
        labels = (numbers if "LM" in name else numbers % 3).masked_fill(~mask, -100)
    return {"attention_mask": mask.long(), "input_ids": numbers, "labels": labels}


def wrap(name, model, method, at=None):
    blocks, classifier = split(model, at)
    loss = MODELS[name][1]
    make_heads = heads.linear if loss is cross_entropy else heads.per_token
    auxiliaries = make_heads(heads.shapes(blocks, **make_batch(name, 5)), 20 if "LM" in name else 3)
    return ForwardGradient(blocks, [*auxiliaries, classifier], method, loss)


def assert_as_plain(name, model, net):
    """Compare with the model's own loss and gradients, with the same dropout, on batches of two lengths."""
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    for tokens in (6, 7):
        batch = make_batch(name, tokens)
        torch.manual_seed(tokens)
        net.zero_grad()
        (ours := net(**batch)).backward()
        torch.manual_seed(tokens)
        theirs = model(**batch).loss  # which language models compute in float32
        torch.testing.assert_close(ours.float(), theirs.float())
        wanted = torch.autograd.grad(theirs, trained, allow_unused=True)
        torch.testing.assert_close([parameter.grad for parameter in trained], [*wanted], atol=1e-6, rtol=1e-4)


@pytest.mark.filterwarnings("ignore:fan_in_fan_out")
@pytest.mark.parametrize("lora", [False, True])
@pytest.mark.parametrize("name", MODELS)
def test_backpropagation_gives_the_gradients_of_plain_torch(name, lora):
    model = build(name, lora)
    assert_as_plain(name, model, wrap(name, model, BACKPROPAGATION))


@pytest.mark.parametrize("at", [[2], ["model.layers.1", "model.norm"], "model.layers.1"], ids=str)
def test_cuts_by_name_and_number_with_checkpoints(at):
    model = build(name := "LlamaForCausalLM", use_cache=False)
    model.activation_checkpointing_enable()
    model.enable_input_require_grads()
    model.model.embed_tokens.requires_grad_(False)
    assert_as_plain(name, model, wrap(name, model, BACKPROPAGATION, at))


@pytest.mark.parametrize("name", ["BertForSequenceClassification", "GPT2LMHeadModel"])
@pytest.mark.parametrize("guess", ["local", "random"])
def test_both_modes_agree(name, guess):
    gradients = []
    for mode in ("projection", "forward_mode"):
        net = wrap(name, build(name), Method("global", guess, "weight", per_block=True, mode=mode))
        net.backward(**make_batch(name, 6))
        gradients.append(net.last.gradients)
    torch.testing.assert_close(*gradients)


def test_a_whole_model_is_a_block_for_the_classic_forward_gradient():
    model = build(name := "GPT2LMHeadModel").eval()
    method = Method("global", "random", "weight", per_block=True, mode="forward_mode")
    net = ForwardGradient([model], [None], method, MODELS[name][1], lambda shape, *_: torch.full(shape, 0.5).double())
    net.backward(**(batch := make_batch(name, 6)))
    slope = sum(one.sum() for one in torch.autograd.grad(model(**batch).loss, [*model.parameters()])) / 2
    for parameter in model.parameters():
        torch.testing.assert_close(parameter.grad, torch.full_like(parameter, slope / 2), atol=1e-6, rtol=1e-4)


def test_copies_and_compiled_blocks_compute_the_models_logits():
    model = build(name := "BertForSequenceClassification")
    net = copy.deepcopy(wrap(name, model, Method("global", "local"))).eval()
    graphs = []
    net.blocks[1].compile(backend=lambda graph, _: graphs.append(graph) or graph)
    for tokens in (6, 7):
        batch = make_batch(name, tokens) | {"labels": None}
        torch.testing.assert_close(net(**batch), model.eval()(**batch).logits)
    assert graphs


@pytest.mark.parametrize("at", [[0, 1], [2, 1], [4], [], ["bert.encoder.layer.1.output"]], ids=str)
def test_cuts_that_are_not_between_layers_are_refused(at):
    with pytest.raises(SettingError, match="at = "):
        split(build("BertForSequenceClassification"), at)


class Summing(nn.Module):
    """Uses the outputs of all its layers, or skips one."""

    main_input_name = "inputs"

    def __init__(self, skipped):
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(3, 3) for _ in range(3))
        self.skipped = skipped

    def forward(self, inputs):
        states = [inputs]
        for index, layer in enumerate(self.layers):
            if index != self.skipped:
                states.append(layer(states[-1]))
        return sum(states) if self.skipped is None else states[-1]


@pytest.mark.parametrize("skipped", [None, 1, 2])
def test_layers_that_are_no_chain_are_refused(skipped):
    blocks, classifier = split(Summing(skipped))
    with pytest.raises(SettingError, match="cannot be cut"):
        ForwardGradient(blocks, [None, None, classifier], BACKPROPAGATION).backward(torch.ones(3, 3), torch.arange(3))


def test_labels_for_tokens_need_their_loss():
    net = wrap(name := "GPT2LMHeadModel", build(name), Method("local", "local"))
    net.loss = cross_entropy
    with pytest.raises(SettingError, match="next_token_cross_entropy"):
        net.backward(**make_batch(name, 6))
