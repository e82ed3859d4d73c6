"""What the project assumes of torch's private names. In torch 2.16, none has a public equal that is as fast.

Besides these, `Stage` overrides `_version` and `_load_from_state_dict`, as torch's documentation of modules describes.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch._dispatch import python as _python_dispatcher
from torch.autograd import Variable
from torch.nn.modules.batchnorm import _BatchNorm
from torch.nn.utils.stateless import _reparametrize_module
from torch.utils import _python_dispatch, _pytree

BatchNorm = _BatchNorm  # the base class of all
TorchDispatchMode = _python_dispatch.TorchDispatchMode
TreeSpec = _pytree.TreeSpec
tree_flatten = _pytree.tree_flatten
tree_leaves = _pytree.tree_leaves
tree_map = _pytree.tree_map
tree_map_only = _pytree.tree_map_only
tree_unflatten = _pytree.tree_unflatten
enable_python_dispatcher = _python_dispatcher.enable_python_dispatcher
reparametrized = _reparametrize_module  # `functional_call` as a context
set_grad_enabled = torch._C._set_grad_enabled  # what a `TorchFunctionMode` sees of `no_grad` and its like
set_forward_grad_enabled = torch._C._set_fwd_grad_enabled
set_deterministic_algorithms = torch._C._set_deterministic_algorithms  # the public one imports the compiler
log_softmax_backward = torch.ops.aten._log_softmax_backward_data  # gives the bits of autograd
COMPILER_MODULE = "torch._dynamo"  # slow to import, which optimisers and DistributedDataParallel do at first use

# `torch.foreach` adds Python to each call, and torch 2.11 lacks it, with which the runs on a GPU were trained.
foreach_add = torch._foreach_add
foreach_add_ = torch._foreach_add_
foreach_copy_ = torch._foreach_copy_
foreach_mul = torch._foreach_mul
foreach_mul_ = torch._foreach_mul_
foreach_norm = torch._foreach_norm
foreach_sub_ = torch._foreach_sub_
foreach_zero_ = torch._foreach_zero_
FOREACH_NORM = torch.ops.aten._foreach_norm.Scalar  # in a traced graph


def get_version(tensor: Tensor) -> int:
    """Return how often a tensor was changed in place, other than through `.data`."""
    return int(tensor._version)


def count_writes(tensors: Iterable[Tensor]) -> int:
    """Return a number that changes with every write to one of the tensors, except through `.data`."""
    return sum([tensor._version for tensor in tensors])


def get_stored_values(tensor: Tensor) -> Tensor:
    """Return a dense tensor as it is, and the stored values of a sparse one, without coalescing them."""
    if tensor.layout == torch.strided:
        return tensor
    return tensor._values() if tensor.is_sparse else tensor.values()


def get_slots(module: nn.Module, kind: str) -> dict[str, Any]:
    """Return the dictionary in which a module holds its own `modules`, `parameters` or `buffers`, by name."""
    return getattr(module, f"_{kind}")


def list_registries(model: nn.Module) -> list[dict[str, Any]]:
    """Return the dictionaries in which a model's modules keep their parameters and submodules."""
    return [registry for module in model.modules() for registry in (module._parameters, module._modules)]


def list_buffers(model: nn.Module) -> list[tuple[str, Tensor, bool]]:
    """Return the name of each buffer, the buffer, and whether it is persistent. Another thread may be adding some."""
    return [
        (f"{prefix}.{name}".removeprefix("."), buffer, name not in module._non_persistent_buffers_set)
        for prefix, module in model.named_modules()
        for name, buffer in [*module._buffers.items()]
        if buffer is not None
    ]


def name_uncompiled(name: str) -> str:
    """Return the name that a tensor of a model has without `torch.compile`."""
    return name.replace("_orig_mod.", "")


def share_parameter_slots(module: nn.Module, source: nn.Module) -> None:
    """Let two modules hold their own parameters in one dictionary, so that replacing one replaces it in both."""
    module._parameters = source._parameters


def list_hooks(module: nn.Module, *kinds: str) -> list[Any]:
    """Return a module's own hooks of these kinds: `forward`, `forward_pre`, `backward`, `backward_pre`."""
    return [hook for kind in kinds for hook in getattr(module, f"_{kind}_hooks").values()]


def has_gradient_hooks(parameter: Tensor) -> bool:
    return bool(parameter._backward_hooks or parameter._post_accumulate_grad_hooks)


@contextmanager
def without_hooks(parameters: Iterable[Tensor]) -> Iterator[None]:
    """Disable the parameters' backward hooks inside this context."""
    with ExitStack() as stack:
        for parameter in parameters:
            if parameter._backward_hooks:
                stack.callback(setattr, parameter, "_backward_hooks", parameter._backward_hooks)
                parameter._backward_hooks = None
        yield


@contextmanager
def intercepting(layers: Iterable[nn.Module], function: Callable[..., Any]) -> Iterator[None]:
    """Call `function(index, call, ...)` in place of each layer and its hooks, as `Module.compile` does."""
    with ExitStack() as stack:
        for index, layer in enumerate(layers):
            stack.callback(setattr, layer, "_compiled_call_impl", layer._compiled_call_impl)
            layer._compiled_call_impl = partial(function, index, layer._compiled_call_impl or layer._call_impl)
        yield


def queue_callback(callback: Callable[[], None]) -> None:
    """Call a function at the end of the backward pass that is running."""
    Variable._execution_engine.queue_callback(callback)


def calls_step_hooks(optimizer: object) -> bool:
    """Return whether torch reports this optimiser's steps to hooks. Wrappers that skip its `__init__` are left out."""
    return hasattr(optimizer, "_optimizer_step_post_hooks")


def standalone_compile(graph: nn.Module, inputs: list[Tensor], options: dict[str, Any]) -> Callable[..., Any]:
    """Compile a traced graph for inputs like these, with options of Inductor. The first call imports the compiler."""
    patches = {"config_patches": options}
    return torch._inductor.standalone_compile(graph, inputs, dynamic_shapes="from_example_inputs", options=patches)
