"""Tests that the null GPU notices what a real one would, and that nothing trained on it passes for a result."""

import shutil

import pytest
import torch
from torch import nn

import null_gpu
from null_gpu.trainings import change, pause_and_finish
from unlocked.errors import DataError
from unlocked.store import catalogue, checkpoints, integrity, record
from unlocked.training import runner


def mix_devices(x):
    return x + torch.ones(4)


def mix_cards(x):
    return x * torch.ones(4, device="cuda:0")


def misalign_batch_norm(x):
    return nn.functional.batch_norm(x.view(2, 2, 1, 1), None, None, x[1:3], x[1:3], training=True)


def exceed_memory(x):
    return x.new_empty(5 * 10**9)


def wait_in_a_capture(x):
    with torch.cuda.device(x.device), torch.cuda.graph(torch.cuda.CUDAGraph(), stream=torch.cuda.Stream()):
        torch.cuda.synchronize()


def make_mistakes(mistakes):
    errors = []
    for mistake in mistakes:
        with pytest.raises(RuntimeError) as caught:
            mistake(torch.ones(4, device="cuda:1"))
        errors.append(str(caught.value))
    return errors


def test_mistakes_fail_as_on_a_card(on_gpu):
    expected = {mix_devices: "device", mix_cards: "device", misalign_batch_norm: "cuDNN", exceed_memory: "memory"}
    expected[wait_in_a_capture] = "capture"
    for error, word in zip(on_gpu(make_mistakes, [*expected]), expected.values(), strict=True):
        assert word in error


def count_convolution(samples):
    images = torch.empty(samples, 8, 4, 4, dtype=torch.bfloat16, device="cuda")
    weight = images.new_empty(8, 8, 3, 3)
    before = null_gpu.read_counts().launches
    nn.functional.conv2d(images, weight)
    return null_gpu.read_counts().launches - before


def test_bfloat16_is_convolved_by_cudnn(on_gpu):
    """torch's own convolution would launch kernels for each sample."""
    assert on_gpu(count_convolution, 100) == 1


def test_its_trainings_are_no_results(on_gpu, tiny_run, results):
    """They also leave alone what a real device has begun."""
    run = tiny_run({"runtime.wandb": "offline"})
    folder = integrity.folder_of(results, run)
    runner.train([change(run, runtime={"until": 0.3, "wandb": "disabled"})], results)
    begun = checkpoints.list_checkpoints(folder)
    outcome = on_gpu(pause_and_finish, change(run, runtime={"device": "cuda"}), results, False)
    assert [leg["device"] for leg in outcome["summary"]["provenance"]["legs"]] == ["Null GPU"] * 2
    assert checkpoints.list_checkpoints(folder) == begun
    assert catalogue.list_folders(results) == [folder]
    assert record.load_all(results).empty
    assert not [*results.rglob("wandb")]
    shutil.copytree(f"{folder}.null.partial", folder)
    with pytest.raises(DataError, match="null GPU"):
        record.load(folder)
