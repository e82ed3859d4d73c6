"""Compiles a function of tensors as one graph, backward passes included, and replays calls as CUDA graphs.

A training step is up to a few thousand small operations, and Python issues them more slowly than a GPU computes them.
`Compiled` fuses them, and `Replay` launches all that are left at once. Unlike `torch.compile` on a module, tracing the
whole step records only the gradients that it asks for.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.utils.stateless import _reparametrize_module
from torch.utils._pytree import TreeSpec, tree_flatten, tree_unflatten
lazy from torch._dispatch.python import enable_python_dispatcher
lazy from torch._inductor import standalone_compile
lazy from torch._inductor.exc import InductorError
lazy from torch.fx.experimental.proxy_tensor import make_fx

from unlocked._utils.console import say
from unlocked.errors import format_with_type

# No trials of kernels: they take time, and the order of a sum would depend on their winner.
OPTIONS = {"deterministic": True, "triton.autotune_pointwise": False}


@contextmanager
def substituted(module: nn.Module, tensors: Mapping[str, Tensor]) -> Iterator[None]:
    """Let a module compute with other parameters and buffers, given by name. The parameters get gradients."""
    trained = {name for name, parameter in module.named_parameters() if parameter.requires_grad}
    leaves = {name: tensor.detach().requires_grad_() if name in trained else tensor for name, tensor in tensors.items()}
    with _reparametrize_module(module, leaves), torch.enable_grad():
        yield


class Compiled:
    """A function that is traced and compiled at its first call. torch keeps the result on disk for other processes.

    The function takes and returns tensors, also in tuples, lists and dicts, and may change its arguments in place. It
    must read no other tensors, draw no random numbers and not depend on values in Python. Later calls must have the
    shapes and layouts of the first. If the compiler does not work on this machine, the function runs as it is.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self._compiled: Callable[..., Any] | None = None
        self._arguments: TreeSpec
        self._results: TreeSpec

    def __call__(self, *arguments: Any) -> Any:
        tensors, self._arguments = tree_flatten(arguments)
        with torch.no_grad():
            if self._compiled is None:
                self._compiled = self._compile([tensor.clone() for tensor in tensors])  # copies share no memory
            results = self._compiled(*tensors)
        return tree_unflatten(results, self._results)

    def _call_flat(self, *tensors: Tensor) -> list[Tensor]:
        results, self._results = tree_flatten(self._function(*tree_unflatten(tensors, self._arguments)) or ())
        return list(results)

    def _compile(self, examples: list[Tensor]) -> Callable[..., Any]:
        # Only the Python dispatcher declares that BatchNorm changes its statistics.
        with enable_python_dispatcher(), torch.autograd.set_multithreading_enabled(False):
            graph = make_fx(self._call_flat, tracing_mode="fake")(*examples)
        try:
            options = {"config_patches": OPTIONS}
            return standalone_compile(graph, examples, dynamic_shapes="from_example_inputs", options=options)
        except InductorError as error:
            say(f"torch cannot compile here, so the step is slower ({format_with_type(error)[:200]})")
            return self._call_flat


class Replay:
    """Runs calls of a function on a stream of its own, where the first is recorded and later ones are replayed.

    A replay repeats the kernels of the recorded call on the same memory, without the function's Python. So all that
    changes from call to call must be among the input tensors, or be changed in place. Calls to different `Replay`
    objects overlap until they are joined. On a CPU, the function is simply called.
    """

    def __init__(self, function: Callable[..., Any], device: torch.device | str) -> None:
        self._function = function
        self._stream = torch.cuda.Stream(device) if torch.device(device).type == "cuda" else None
        self._pool = self._stream and torch.cuda.graph_pool_handle()  # its graphs run in turn, so they share memory
        self._graphs: dict[Hashable, tuple[torch.cuda.CUDAGraph, Any]] = {}
        self._inputs: list[Tensor] = []  # what the graphs read
        self._pending: list[tuple[Tensor, ...]] = []  # must not be freed before the stream has copied them

    def __call__(self, *inputs: Tensor) -> Any:
        """Call the function after all work so far, and before all later work."""
        results = self.start((), *inputs)
        self.join()
        return results

    def start(self, constants: tuple[Hashable, ...], *inputs: Tensor) -> Any:
        """Start `function(*constants, *inputs)`, with one graph for each value of `constants`.

        The results can be read after `join`, and until the next call.
        """
        if self._stream is None:
            return self._function(*constants, *inputs)
        self._pending.append(inputs)
        self._stream.wait_stream(torch.cuda.current_stream(self._stream.device))
        with torch.cuda.stream(self._stream):
            self._inputs = self._inputs or [torch.empty_like(tensor) for tensor in inputs]
            for copy, tensor in zip(self._inputs, inputs, strict=True):
                copy.copy_(tensor)
            if constants not in self._graphs:
                return self._call_and_record(constants)
            graph, results = self._graphs[constants]
            graph.replay()
            return results

    def _call_and_record(self, constants: tuple[Hashable, ...]) -> Any:
        """The call compiles and chooses kernels, which cannot be recorded. The recording computes nothing."""
        results = self._function(*constants, *self._inputs)
        graph = torch.cuda.CUDAGraph()
        graph.capture_begin(self._pool, capture_error_mode="thread_local")  # other threads may write a checkpoint
        try:
            self._graphs[constants] = graph, self._function(*constants, *self._inputs)
        finally:
            graph.capture_end()
        return results

    def join(self) -> None:
        """Let all later work wait for the calls that were started. Python does not wait."""
        if self._stream is not None and self._pending:
            torch.cuda.current_stream(self._stream.device).wait_stream(self._stream)
            self._pending.clear()
