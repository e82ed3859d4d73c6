"""Compiles a function of tensors as one graph, backward passes included, and replays calls as CUDA graphs.

A training step is up to a few thousand small operations, and Python issues them more slowly than a GPU computes them.
`Compiled` fuses them, and `Replay` launches all that are left at once. Unlike `torch.compile` on a module, tracing the
whole step records only the gradients that it asks for.

Both first try the function in a way that leaves no trace. If that fails, they say so and call it as it is.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
lazy from torch.fx.experimental.proxy_tensor import make_fx

from unlocked._utils import torch_internals
from unlocked._utils.console import say
from unlocked._utils.torch_internals import TreeSpec, standalone_compile, tree_flatten, tree_leaves, tree_unflatten
from unlocked.errors import format_with_type

OPTIONS = {
    # No trials of kernels: they take time, and the order of a sum would depend on their winner.
    "deterministic": True,
    "triton.autotune_pointwise": False,
    "loop_ordering_after_fusion": False,  # this pass has failed on the step of forward gradients
}


@contextmanager
def substituted(module: nn.Module, tensors: Mapping[str, Tensor]) -> Iterator[None]:
    """Let a module compute with other parameters and buffers, given by name. The parameters get gradients."""
    trained = {name for name, parameter in module.named_parameters() if parameter.requires_grad}
    leaves = {name: tensor.detach().requires_grad_() if name in trained else tensor for name, tensor in tensors.items()}
    with torch_internals.reparametrized(module, leaves), torch.enable_grad():
        yield


class FastPath:
    """What the `Compiled` and `Replay` objects of one training share.

    `speedups` holds `fused` and, on a GPU, `replayed`, until they fail. Each of the `lanes` is a CUDA stream with a
    memory pool. Its graphs run in turn, so they can use the same memory.
    """

    def __init__(self, device: torch.device | str, lanes: int = 1) -> None:
        self.device = torch.device(device)
        is_gpu = self.device.type == "cuda"
        self.speedups = ["fused", "replayed"] if is_gpu else ["fused"]
        self.lanes = [(torch.cuda.Stream(device), torch.cuda.graph_pool_handle()) for _ in range(lanes * is_gpu)]
        self.graphs: dict[tuple[Replay, int], tuple[torch.cuda.CUDAGraph, Any]] = {}  # each with its results

    def __str__(self) -> str:
        return " and ".join(self.speedups) or "plain"

    def give_up(self, speedup: str, error: Exception) -> None:
        if speedup in self.speedups:
            self.speedups.remove(speedup)
            say(f"the step is not {speedup}, and so is slower ({format_with_type(error)[:200]})")


class Compiled:
    """A function that is traced and compiled at its first call. torch keeps the result on disk for other processes.

    The function takes and returns tensors, also in tuples, lists and dicts, and may change its arguments in place. It
    must read no other tensors, draw no random numbers and not depend on values in Python. Later calls must have the
    shapes and layouts of the first.
    """

    def __init__(self, function: Callable[..., Any], path: FastPath) -> None:
        self._function = function
        self._path = path
        self._compiled: Callable[..., Any] | None = None
        self._arguments: TreeSpec
        self._results: TreeSpec

    def __call__(self, *arguments: Any) -> Any:
        tensors, self._arguments = tree_flatten(arguments)
        with torch.no_grad():
            if self._compiled is None and "fused" in self._path.speedups:
                try:
                    self._compiled = self._compile([tensor.clone() for tensor in tensors])
                except Exception as error:
                    self._path.give_up("fused", error)
            results = (self._compiled or self._call_flat)(*tensors)
        return tree_unflatten(results, self._results)

    def _call_flat(self, *tensors: Tensor) -> list[Tensor]:
        results, self._results = tree_flatten(self._function(*tree_unflatten(tensors, self._arguments)) or ())
        return list(results)

    def _compile(self, copies: list[Tensor]) -> Callable[..., Any]:
        """Return the compiled function, after it has run on copies of the arguments."""
        decompositions = {
            torch.ops.aten.convolution_backward.default: _differentiate_on_one_pixel,
            torch_internals.FOREACH_NORM: _compute_norms,
        }
        # Only the Python dispatcher declares that BatchNorm changes its statistics.
        with torch_internals.enable_python_dispatcher(), torch.autograd.set_multithreading_enabled(False):
            graph = make_fx(self._call_flat, decompositions, tracing_mode="fake")(*copies)
        os.environ.setdefault("TRITON_DEFAULT_FP_FUSION", "1")  # Triton's default, of which it warns unless it is set
        compiled = standalone_compile(graph, copies, OPTIONS)
        compiled(*copies)
        return compiled


def _differentiate_on_one_pixel(output_grad: Tensor, inputs: Tensor, weight: Tensor, *options: Any) -> Any:
    """Return a convolution's gradients as matrix products, if it maps 1×1 pixels to 1×1 pixels.

    Such maps have no memory layout of their own. cuDNN then gives the weight's gradient another layout than torch
    predicts, and the compiled code stops.
    """
    _, _, padding, dilation, is_transposed, _, groups, is_wanted = options
    is_plain = groups == 1 and not is_transposed and max(dilation) == 1
    if not (is_plain and inputs.shape[2:] == output_grad.shape[2:] == (1, 1)):
        return NotImplemented
    output_grad = output_grad.flatten(1)
    height, width = weight.shape[2:]
    row, column = padding[0], padding[-1]  # the only entry of the kernel that meets the pixel
    input_grad = (output_grad @ weight[:, :, row, column]).view(inputs.shape)
    margins = 0, 0, column, width - 1 - column, row, height - 1 - row
    weight_grad = nn.functional.pad((output_grad.T @ inputs.flatten(1))[:, None, None], margins).permute(0, 3, 1, 2)
    gradients = input_grad, weight_grad, output_grad.sum(0)
    return tuple(gradient if wanted else None for gradient, wanted in zip(gradients, is_wanted, strict=True))


def _compute_norms(tensors: list[Tensor], order: float = 2, dtype: torch.dtype | None = None) -> list[Tensor]:
    """Return the norms one by one, so that each can be fused with the other sums over its tensor."""
    return [torch.linalg.vector_norm(tensor, order, dtype=dtype) for tensor in tensors]


class Replay:
    """Records calls of `function(number, *inputs)` as one CUDA graph for each number, and replays them.

    A replay repeats the kernels of the recorded call on the same memory, without the function's Python. So all that
    changes from call to call must be among the input tensors, or be changed in place. `list_changed(number)` returns
    the tensors that a call changes, also in tuples, lists and dicts. Numbers are dealt to the lanes in turn, and calls
    in different lanes overlap until they are joined. On a CPU, the function is simply called.
    """

    def __init__(self, function: Callable[..., Any], list_changed: Callable[[int], Any], path: FastPath) -> None:
        self._function = function
        self._list_changed = list_changed
        self._path = path
        self._inputs: dict[int, list[Tensor]] = {}  # by lane, what its graphs read
        self._pending: dict[int, list[tuple[Tensor, ...]]] = {}  # must not be freed before the lane has copied them

    def __call__(self, *inputs: Tensor) -> Any:
        """Call the function with the number 0, after all work so far and before all later work."""
        results = self.start(0, *inputs)
        self.join()
        return results

    def start(self, number: int, *inputs: Tensor) -> Any:
        """Start a call. Its results can be read after `join`, and until the next call in its lane."""
        path = self._path
        if (self, number) in path.graphs:
            return self._replay(number, inputs)
        if "replayed" in path.speedups:
            try:
                self._record(number, inputs)
                return self._replay(number, inputs)
            except Exception as error:
                path.give_up("replayed", error)
            torch.cuda.synchronize(path.device)  # other lanes may still run their graphs
            path.graphs.clear()
            self._release_cache()
        return self._function(number, *inputs)

    def join(self) -> None:
        """Let all later work wait for the calls that were started. Python does not wait."""
        for lane in self._pending:
            torch.cuda.current_stream(self._path.device).wait_stream(self._path.lanes[lane][0])
        self._pending.clear()

    def _replay(self, number: int, inputs: tuple[Tensor, ...]) -> Any:
        graph, results = self._path.graphs[self, number]
        lane = number % len(self._path.lanes)
        stream, _ = self._path.lanes[lane]
        self._pending.setdefault(lane, []).append(inputs)
        stream.wait_stream(torch.cuda.current_stream(self._path.device))
        with stream:
            torch_internals.foreach_copy_(self._inputs[lane], inputs)
            graph.replay()
        return results

    def _record(self, number: int, inputs: tuple[Tensor, ...]) -> None:
        """Record a call, which computes nothing."""
        lane = number % len(self._path.lanes)
        stream, pool = self._path.lanes[lane]
        if lane not in self._inputs:
            self._inputs[lane] = [tensor.clone() for tensor in inputs]
            self._release_cache()
            with stream:
                self._rehearse(number, self._inputs[lane])
            self._release_cache()
        graph = torch.cuda.CUDAGraph()
        with stream:
            graph.capture_begin(pool, capture_error_mode="thread_local")  # other threads may write a checkpoint
            try:
                self._path.graphs[self, number] = graph, self._function(number, *self._inputs[lane])
            finally:
                graph.capture_end()

    def _rehearse(self, number: int, inputs: list[Tensor]) -> None:
        """Make a call and undo it. It compiles and chooses kernels, which cannot be recorded."""
        changed = [(tensor, tensor.to("cpu", copy=True)) for tensor in tree_leaves(self._list_changed(number))]
        try:
            self._function(number, *inputs)
        finally:
            for tensor, before in changed:
                tensor.copy_(before)

    def _release_cache(self) -> None:
        """Return unused memory to the card. torch keeps it by stream and pool, and frees none during a capture."""
        torch.cuda.synchronize(self._path.device)
        torch.cuda.empty_cache()
