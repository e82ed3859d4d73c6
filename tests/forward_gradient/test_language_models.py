"""Tests the recipe for language models, models whose modules run out of order, and Hugging Face's trainer."""

import copy
import pickle
import sys
from functools import partial

import pytest
import torch

from forward_gradient.test_hugging_face import BACKPROPAGATION, assert_as_plain, build, make_batch
from unlocked.errors import SettingError
from unlocked.forward_gradient import ForwardGradient, Method, heads, losses, split

pytestmark = pytest.mark.filterwarnings("ignore:fan_in_fan_out", "ignore:.*torch.jit.script")
LOCAL_GUESS = Method("global", "local", "weight")


def wrap(model, method=LOCAL_GUESS, loss=losses.next_token_cross_entropy):
    blocks, classifier = split(model)
    return ForwardGradient(blocks, [*heads.language_model(blocks), classifier], method, loss)


@pytest.mark.parametrize("lora", [False, True])
def test_a_local_loss_is_the_models_own_head_among_the_words_of_the_batch(lora):
    model = build(name := "LlamaForCausalLM", lora, vocab_size=50).eval()
    net = wrap(model)
    assert {*net.parameters()} == {*model.parameters()}
    ours = net.backward(**(batch := make_batch(name, 6)))
    outputs = model(**batch, output_hidden_states=True)
    absent = ~torch.isin(torch.arange(50), batch["input_ids"])
    llama = model.get_base_model() if lora else model
    early = [llama.lm_head(llama.model.norm(features)) for features in outputs.hidden_states[1:-1]]
    logits = [*(one.masked_fill(absent, -torch.inf) for one in early), outputs.logits]
    wanted = [losses.next_token_cross_entropy(one, batch["labels"]) for one in logits]
    torch.testing.assert_close(ours, torch.stack(wanted))
    if not lora:  # the head learns from the model's loss alone
        torch.testing.assert_close(llama.lm_head.weight.grad, torch.autograd.grad(wanted[-1], llama.lm_head.weight)[0])


def test_labels_of_a_masked_language_model_need_not_be_among_its_inputs():
    model = build(name := "BertForMaskedLM", vocab_size=50)
    batch = make_batch(name, 6)
    batch["labels"] = batch["labels"].where(batch["labels"] < 0, batch["labels"] + 25)
    assert wrap(model, loss=losses.token_cross_entropy).backward(**batch).isfinite().all()
    assert model.bert.encoder.layer[0].output.dense.weight.grad.any()


@pytest.mark.parametrize("target", ["global", "intermediate"])
def test_all_modes_agree_with_dropout(target):
    gradients = []
    for options in ({}, {"mode": "forward_mode"}, {"mode": "finite_differences", "step": 1e-5}):
        model = build(name := "GPT2LMHeadModel", lora=True).train(target == "global")
        net = wrap(model, Method(target, "local", "weight", per_block=True, **options))
        net.backward(**make_batch(name, 6))
        gradients.append(net.last.gradients)
    torch.testing.assert_close(gradients[1:], 2 * gradients[:1], atol=1e-6, rtol=1e-4)


def test_a_model_without_words_is_refused():
    with pytest.raises(SettingError, match="per_token"):
        heads.language_model(split(build("BertForSequenceClassification"))[0])
    with pytest.raises(SettingError, match="split"):
        heads.language_model([torch.nn.Linear(2, 2)] * 2)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("XLMRobertaForSequenceClassification", {}),
        ("CamembertForSequenceClassification", {}),
        ("OPTForSequenceClassification", {"ffn_dim": 8, "word_embed_proj_dim": 4}),
        ("DebertaV2ForSequenceClassification", {"relative_attention": True, "pos_att_type": ["c2p", "p2c"]}),
    ],
)
def test_modules_belong_to_the_part_in_which_they_run(name, options):
    model = build(name, **options)
    state = torch.get_rng_state()
    blocks, classifier = split(model)
    assert torch.equal(state, torch.get_rng_state())
    assert_as_plain(name, model, ForwardGradient(blocks, [None, None, classifier], BACKPROPAGATION))


def test_a_model_that_collects_from_all_layers_is_refused_with_the_cause():
    options = {"num_key_value_heads": 2, "num_local_experts": 2, "output_router_logits": True}
    model = build(name := "MixtralForCausalLM", **options).float()
    with pytest.raises(SettingError, match="earlier layers"):
        wrap(model).backward(**make_batch(name, 6))


@pytest.mark.parametrize("calls", [["enable"], ["enable", "disable"]], ids=str)
def test_forward_mode_is_the_same_after_checkpointing_was_switched(calls):
    gradients = []
    for switches in ([], calls):
        model = build(name := "LlamaForCausalLM", use_cache=False)
        for switch in switches:
            getattr(model, f"activation_checkpointing_{switch}")()
        model.enable_input_require_grads()
        method = Method("global", "random", "weight", per_block=True, mode="forward_mode")
        net = ForwardGradient([model], [None], method, losses.next_token_cross_entropy)
        net.backward(**make_batch(name, 6))
        gradients.append(net.last.gradients)
    torch.testing.assert_close(*gradients)


def test_the_trainer_accumulates_evaluates_saves_and_resumes(tmp_path):
    from transformers import Trainer, TrainingArguments

    tokens = torch.randint(2, 20, (4, 6), generator=torch.Generator().manual_seed(0))
    rows = [{"input_ids": row, "attention_mask": row > 0, "labels": row, "text": "dropped"} for row in tokens]

    def train(net, resume=None, **options):
        options |= {"optim": "sgd", "learning_rate": 0.1, "max_grad_norm": 0, "lr_scheduler_type": "constant"}
        arguments = TrainingArguments(tmp_path, report_to=[], use_cpu=True, disable_tqdm=True, **options)
        trainer = Trainer(net, arguments, train_dataset=rows)
        trainer.train(resume)
        return trainer

    plain = build("GPT2LMHeadModel", resid_pdrop=0.0, embd_pdrop=0.0, attn_pdrop=0.0)
    first, second = (wrap(copy.deepcopy(plain), BACKPROPAGATION) for _ in range(2))
    train(first, max_steps=1, per_device_train_batch_size=2, gradient_accumulation_steps=2)
    trainer = train(second, True, max_steps=2, per_device_train_batch_size=2, gradient_accumulation_steps=2)
    for _ in range(2):
        plain.zero_grad()
        plain(input_ids=tokens, labels=tokens).loss.backward()
        torch.optim.SGD(plain.parameters(), 0.1).step()
    wanted = plain(input_ids=tokens, labels=tokens)
    predicted = trainer.predict(rows)
    torch.testing.assert_close(torch.tensor(predicted.predictions).double(), wanted.logits, atol=1e-6, rtol=1e-4)
    assert predicted.metrics["test_loss"] == pytest.approx(wanted.loss.item())


def run_trainer(net, folder, rows, resume=None, gpus=1, **options):
    from transformers import Trainer, TrainingArguments

    options = {"optim": "sgd", "learning_rate": 1.0, "max_grad_norm": 0, "lr_scheduler_type": "constant"} | options
    arguments = TrainingArguments(folder, report_to=[], use_cpu=True, disable_tqdm=True, **options)
    arguments._n_gpu = gpus
    Trainer(net, arguments, train_dataset=rows).train(resume)


def make_texts(*lengths):
    """Return texts of these lengths, padded to the longest."""
    tokens = torch.randint(2, 20, (len(lengths), max(lengths)), generator=torch.Generator().manual_seed(0))
    masks = torch.arange(max(lengths)) < torch.tensor(lengths)[:, None]
    return [
        {"input_ids": row, "attention_mask": mask, "labels": row.where(mask, losses.IGNORED)}
        for row, mask in zip(tokens, masks, strict=True)
    ]


@pytest.fixture
def two_mock_gpus(monkeypatch):
    """Let a `DataParallel` halve its batches and join its results, on the CPU."""
    module = sys.modules["torch.nn.parallel.data_parallel"]
    create = torch.nn.DataParallel.__init__

    def create_for_two(self, net):
        create(self, net)
        self.device_ids, self.src_device_obj, self.output_device, self.dim = [0, 1], torch.device("cpu"), 0, 0

    def scatter(_, named, devices, **_options):
        assert devices == [0, 0]  # where the net is
        return [(), ()], [{name: value.chunk(2)[k] for name, value in named.items()} for k in range(2)]

    monkeypatch.setattr(torch.nn.DataParallel, "__init__", create_for_two)
    monkeypatch.setattr(module, "scatter_kwargs", scatter)
    monkeypatch.setattr(module, "gather", lambda parts, *_, **__: {"loss": torch.cat([part["loss"] for part in parts])})


@pytest.mark.usefixtures("two_mock_gpus")
@pytest.mark.filterwarnings("ignore:DataParallel")
@pytest.mark.parametrize("gpus", [1, 2])
@pytest.mark.parametrize(
    "loss", [losses.next_token_cross_entropy, partial(losses.next_token_cross_entropy)], ids=["ours", "own"]
)
def test_the_trainer_makes_the_plain_step_on_texts_of_unequal_length(loss, gpus, tmp_path):
    rows = make_texts(2, 9, 3, 6)
    plain = build("LlamaForCausalLM")
    model = copy.deepcopy(plain)
    options = {"max_steps": 1, "save_strategy": "no", "per_device_train_batch_size": 1}
    run_trainer(plain, tmp_path, rows, gradient_accumulation_steps=4, **options)
    run_trainer(
        wrap(model, BACKPROPAGATION, loss), tmp_path, rows, gpus=gpus, gradient_accumulation_steps=4 // gpus, **options
    )
    torch.testing.assert_close(model.state_dict(), plain.state_dict(), atol=1e-6, rtol=1e-5)


def test_the_trainers_checkpoint_of_a_lora_has_what_is_trained_and_resumes(tmp_path):
    from safetensors.torch import load_file

    rows = make_texts(5, 5)
    start = wrap(build("LlamaForCausalLM", lora=True))
    straight, paused, resumed = (copy.deepcopy(start) for _ in range(3))
    run_trainer(straight, tmp_path, rows, max_steps=2, save_strategy="no")
    run_trainer(paused, tmp_path, rows, max_steps=1)
    saved = load_file(tmp_path / "checkpoint-1" / "model.safetensors")
    assert saved.keys() == {name for name, parameter in start.named_parameters() if parameter.requires_grad}
    start.load_state_dict(saved)
    assert start.state_dict().keys() >= dict(start.named_parameters()).keys()
    torch.testing.assert_close(start.state_dict(), paused.state_dict())
    run_trainer(resumed, tmp_path, rows, resume=True, max_steps=2)
    torch.testing.assert_close(resumed.state_dict(), straight.state_dict())


@pytest.mark.parametrize("duplicate", [copy.deepcopy, lambda net: pickle.loads(pickle.dumps(net))])
def test_a_copy_trains_its_own_model(duplicate):
    net = wrap(build(name := "GPT2LMHeadModel"))
    other = duplicate(net)
    other(**make_batch(name, 6)).backward()
    assert all(parameter.grad is None for parameter in net.parameters())
    assert all(parameter.grad is not None for parameter in other.parameters())
