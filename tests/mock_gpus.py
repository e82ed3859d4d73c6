"""Two mock GPUs, with which tests check where tensors are, on machines that have none.

Everything is computed on the CPU. The memory of a tensor remembers which GPU it was put on, and operations fail where
CUDA's would: with tensors or generators of two devices, in conversions to NumPy, and in BatchNorm with misaligned
weights. Kernels, streams and rounding of a real GPU are not imitated.
"""

import contextlib
import threading
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
from torch.overrides import TorchFunctionMode

from unlocked.papers.acid.processes import launch
from unlocked.vision.data import splits

CPU = torch.device("cpu")
ACROSS = {"copy_", "_foreach_copy_", "__set__", "_has_compatible_shallow_copy_type", "_parse_to"}  # may mix devices
WORKER_MAIN = launch.run_worker


def tensors_in(values):
    if isinstance(values, list | tuple):
        return [tensor for value in values for tensor in tensors_in(value)]
    return [values] if isinstance(values, torch.Tensor) else []


def memory_of(tensor):
    """Return the storage of a tensor, also of one that `torch.func` has wrapped."""
    while torch._C._functorch.is_functorch_wrapped_tensor(tensor):
        tensor = torch._C._functorch.get_unwrapped(tensor)
    try:
        return tensor.untyped_storage()
    except RuntimeError:  # zero tangents have none
        return SimpleNamespace()


def device_of(tensor):
    return getattr(memory_of(tensor), "gpu", CPU)


def numbered(device):
    device = torch.device(device)
    return torch.device("cuda", device.index or 0) if device.type == "cuda" else device


class Generator(torch.Generator):
    """A generator of the CPU that remembers the device it was made for."""

    def __new__(cls, *_, **__):
        return super().__new__(cls)

    def __init__(self, device="cpu"):
        self.made_for = numbered(device)


class Gpus(TorchFunctionMode):
    """Applies CUDA's rules to all operations of a thread. `used` collects the numbers of the GPUs that got results."""

    def __init__(self, used):
        super().__init__()
        self.used = used

    def __torch_function__(self, function, types, arguments=(), options=None):
        name = getattr(function, "__name__", "")
        options = dict(options or {})
        if name == "__get__":
            return self.attribute(function, arguments[0])
        if name in ("to", "cpu"):
            return self.moved(*arguments, *["cpu"] * (name == "cpu"), **options)
        inputs = tensors_in((*arguments, *options.values()))
        if options.get("device") is not None and name != "_parse_to":
            goal = numbered(options["device"])
            self.check_generator(name, options, goal)
            result = function(*arguments, **options | {"device": CPU if goal.type == "cuda" else goal})
            shared = any(memory_of(one) is memory_of(result) and device_of(one) != goal for one in inputs)
            return self.placed(result.clone() if shared else result, goal)
        goal = next((device for device in map(device_of, inputs) if device != CPU), CPU)
        if name in ACROSS:
            return function(*arguments, **options)
        self.check_generator(name, options, goal)
        if goal != CPU:
            self.check(name, arguments, inputs, goal)
        result = function(*arguments, **options)
        return self.placed(result, goal)

    def attribute(self, getter, tensor):
        device = device_of(tensor)
        answers = {"device": device, "is_cuda": True, "is_cpu": False} if device != CPU else {}
        name = getattr(getter.__self__, "__name__", "")
        return answers[name] if name in answers else self.placed(getter(tensor), device)

    def moved(self, tensor, *arguments, copy=False, **options):
        device, dtype, _, layout = torch._C._nn._parse_to(*arguments, **options)
        if arguments and isinstance(arguments[0], torch.Tensor):
            device = device_of(arguments[0])
        goal = numbered(device or device_of(tensor))
        copy = copy or goal != device_of(tensor)
        result = tensor.to(dtype or tensor.dtype, copy=copy, memory_format=layout or torch.preserve_format)
        return self.placed(result, goal)

    def placed(self, result, device):
        for tensor in tensors_in(result) if device.type == "cuda" else ():
            memory_of(tensor).gpu = device
            self.used.add(device.index)
        return result

    def check_generator(self, name, options, goal):
        if (generator := options.get("generator")) is not None and getattr(generator, "made_for", CPU) != goal:
            raise RuntimeError(f"{name}: the generator is not on {goal}")

    def check(self, name, arguments, inputs, goal):
        """Raise the error of an operation that has inputs on the GPU `goal`."""
        if name in ("numpy", "__array__"):
            raise TypeError(f"a tensor on {goal} cannot be converted to NumPy")
        if name in ("__getitem__", "__setitem__"):  # indices and assigned values may be on the CPU
            inputs = inputs[:1] if any(device_of(one) != CPU for one in tensors_in(arguments[1])) else []
        written = inputs[:1] if name.startswith("__i") or (name.endswith("_") and not name.endswith("__")) else []
        scalars_pass = name not in ("stack", "cat")
        strict = [one for one in inputs if one.dim() or device_of(one) != CPU or not scalars_pass]
        if others := {device_of(one) for one in [*strict, *written]} - {goal}:
            raise RuntimeError(f"{name}: tensors on {goal} and {others.pop()}")
        if name == "batch_norm" and any(one.storage_offset() * one.element_size() % 16 for one in inputs[1:]):
            raise RuntimeError("batch_norm: misaligned address")


def functions_of_cuda(used):
    """Return replacements for the functions of `torch.cuda`. CUDA starts when the first tensor is put on a GPU."""

    def reset_peak_memory_stats(_=None):
        if not used:
            raise RuntimeError("Invalid device argument: CUDA has not started")

    constants = {"is_available": True, "device_count": 2, "get_device_capability": (8, 0), "synchronize": None}
    constants |= {"memory_allocated": 0, "max_memory_allocated": 0, "get_rng_state": None, "set_rng_state": None}
    constants |= {"get_device_properties": SimpleNamespace(name="mock", total_memory=40 * 10**9)}
    constants |= {"is_bf16_supported": True, "stream": contextlib.nullcontext(), "is_current_stream_capturing": False}
    constants |= {"device": contextlib.nullcontext(), "mem_get_info": (40 * 10**9, 40 * 10**9)}
    constants |= dict.fromkeys(("Stream", "Event", "current_stream"), mock.Mock())
    return {name: lambda *_, value=value, **__: value for name, value in constants.items()} | {
        "default_generators": (Generator("cuda:0"), Generator("cuda:1")),
        "is_initialized": lambda: bool(used),
        "reset_peak_memory_stats": reset_peak_memory_stats,
    }


@contextlib.contextmanager
def mock_gpus():
    """Mock two GPUs in this thread, in new threads and in a run's workers; yields the numbers of those in use."""
    used = set()
    run = threading.Thread.run

    def run_with_gpus(thread):
        with Gpus(used):
            run(thread)

    with pytest.MonkeyPatch.context() as patch, Gpus(used):
        for name, replacement in functions_of_cuda(used).items():
            patch.setattr(torch.cuda, name, replacement)
        patch.setattr(torch, "Generator", Generator)
        patch.setattr(threading.Thread, "run", run_with_gpus)
        patch.setattr(launch, "run_worker", worker_main)
        try:
            yield used
        finally:  # later tests may have real GPUs
            for cached in filter(lambda value: hasattr(value, "cache_clear"), vars(splits).values()):
                cached.cache_clear()


def worker_main(*arguments):
    with mock_gpus():
        WORKER_MAIN(*arguments)
