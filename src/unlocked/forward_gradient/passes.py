"""The forward pass of each block and auxiliary net, and the backward pass through one block.

The input of every block is a leaf of the block's own autograd graph, so gradients stop there unless they are explicitly
passed on to the previous block.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from numbers import Real
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

import torch
from torch import Tensor, nn
from torch.autograd.graph import GradientEdge, get_gradient_edge, saved_tensors_hooks
from torch.nn.functional import cross_entropy
from torch.nn.parameter import is_lazy

from unlocked._utils.precision import backward_context
from unlocked._utils.torch_internals import BatchNorm, get_version
from unlocked.errors import SettingError
from unlocked.forward_gradient.checkpoints import never_reentrant
from unlocked.vision.blocks import ResidualBlock
from unlocked.vision.pooling import Pool2x2
from unlocked.vision.predsim import Predsim

Loss = Callable[[Tensor, Any], Tensor]  # (logits, labels) -> mean loss over the batch, a scalar
Tensors = dict[str, Tensor]
NO_SAMPLE_GRADIENTS = "so per-sample weight gradients are not known; take averaged, or activity"
CHECKED: WeakSet[nn.Module] = WeakSet()  # modules that `check_no_foreign_leaves` has checked
CHECKED_LOSSES: WeakKeyDictionary[nn.Module, int] = WeakKeyDictionary()  # the id of each auxiliary net's checked loss
# Layers that leave their inputs as they are, and whose outputs are new tensors
NOT_IN_PLACE = (
    *(nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d, nn.Embedding, nn.AdaptiveAvgPool2d, nn.MaxPool2d, ResidualBlock),
    *(nn.BatchNorm1d, nn.BatchNorm2d, nn.GroupNorm, nn.LayerNorm, nn.Tanh, nn.GELU, Pool2x2),
)


class Absent(nn.Identity):
    """Placeholder for an auxiliary net that was given as None."""


def fill_absent(auxiliaries: Sequence[nn.Module | None]) -> list[nn.Module]:
    """Return the auxiliary nets with `Absent` in place of None."""
    return [Absent() if auxiliary is None else auxiliary for auxiliary in auxiliaries]


@dataclass
class LayerCall:
    """One call of a layer that owns parameters."""

    layer: nn.Module
    inputs: Tensor
    outputs: GradientEdge  # not the tensor itself, which may be changed in place later
    shape: torch.Size


@dataclass
class BlockPass:
    """The forward pass of one block, its backward pass, and the gradients that the estimator stores for it."""

    index: int
    block: nn.Module
    inputs: Tensor  # (N, ...), a leaf
    outputs: Tensor  # (N, ...)
    calls: list[LayerCall]  # empty unless requested
    precision: str = "float32"
    global_gradient: Tensor | None = None  # of the net's loss, at the outputs
    input_gradient: Tensor | None = None  # of the net's loss, at the inputs, if they require a gradient
    is_cut_off: bool = False  # the target does not depend on the outputs, as before a `detach`
    local_gradient: Tensor | None = None  # of the block's own auxiliary loss, at the outputs
    next_gradient: Tensor | None = None  # of the next block's auxiliary loss, at the outputs
    guess_gradient: Tensor | None = None  # of the guess's auxiliary loss, at the outputs
    true_gradients: Tensors = field(default_factory=dict)  # of the net's loss, at the parameters; only if measured
    target: Tensor | None = None  # target at the outputs
    vectors: dict[str, Any] = field(default_factory=dict)  # target as vectors of the space, keyed by name

    def __post_init__(self) -> None:
        self.parameters = get_trainable(self.block)

    def backpropagate(self, cotangent: Tensor, places: Sequence[Tensor | GradientEdge] = ()) -> Sequence[Tensor | None]:
        """Backpropagate `cotangent` from the outputs to `places` in the graph.

        Returns one gradient per place, or None for places that it does not reach. The graph is kept. The first pass of
        `global_gradient` also computes `input_gradient`.
        """
        needs_input_gradient = (
            cotangent is self.global_gradient and self.input_gradient is None and self.inputs.requires_grad
        )
        variables = [*places, self.inputs] if needs_input_gradient else places
        if not variables or not self.outputs.requires_grad:
            return [None] * len(places)
        with backward_context(self.precision):
            gradients = torch.autograd.grad(self.outputs, variables, cotangent, retain_graph=True, allow_unused=True)
        if needs_input_gradient:
            self.input_gradient = gradients[-1]
        return gradients[: len(places)]

    def parameter_gradients(self, cotangent: Tensor) -> Tensors:
        """Return the parameters' gradients, given the gradient `cotangent` at the outputs.

        Parameters on which the outputs do not depend are left out.
        """
        pairs = zip(self.parameters.items(), self.backpropagate(cotangent, list(self.parameters.values())), strict=True)
        return {name: gradient for (name, _), gradient in pairs if gradient is not None}


def forward_block(
    index: int,
    block: nn.Module,
    inputs: Tensor,
    *,
    chained: bool,
    record_calls: bool = False,
    keep_activations: bool = True,
    precision: str = "float32",
) -> BlockPass:
    """Run `inputs` (N, ...) through the block with this index.

    Args:
        index: The number of the block, from 0.
        block: The block.
        inputs: The block's inputs, (N, ...).
        chained: Make gradients available at the block's inputs too, except for the first block, whose inputs are the
            data.
        record_calls: Record the calls of all layers that own parameters.
        keep_activations: If false, run `without_activations`.
        precision: `bfloat16` runs the block under autocast; the outputs are converted back to the type of the inputs.
            `bfloat16_backward` only affects `BlockPass.backpropagate`.
    """
    inputs = inputs.detach().requires_grad_(chained and index > 0 and is_differentiable(inputs))
    is_autocast = precision == "bfloat16"
    with ExitStack() as stack:
        if not keep_activations:
            stack.enter_context(without_activations())
        calls = stack.enter_context(_record_calls(block, len(inputs))) if record_calls else []
        stack.enter_context(torch.autocast(inputs.device.type, torch.bfloat16, enabled=is_autocast))
        outputs = run_intact(block, inputs)
    check_no_foreign_leaves(f"block {index}", block, inputs, outputs)
    if is_autocast and not outputs.is_complex():
        outputs = outputs.to(inputs.dtype if inputs.is_floating_point() else torch.float32)
    return BlockPass(index, block, inputs, outputs, calls, precision)


def without_activations() -> saved_tensors_hooks:
    """Return a context whose graphs only tell which parameters were used, and allow no backward pass."""
    return saved_tensors_hooks(lambda _: None, lambda nothing: nothing)


def run_module(module: nn.Module, inputs: Tensor, kind: str = "block") -> Tensor:
    """Return the outputs of a block, or another `kind` of module. Raises `SettingError` if they are not one tensor."""
    outputs = pick_logits(module(inputs))
    if not isinstance(outputs, Tensor):
        right = f"gives a {type(outputs).__name__}: it must give one tensor, so wrap it in a module that picks it"
        raise SettingError(kind, type(module).__name__, right)
    return outputs


def run_intact(module: nn.Module, inputs: Tensor, kind: str = "block") -> Tensor:
    """Return what `run_module` does, but leave the inputs as they are, since other modules read them too.

    Raises `SettingError` if that fails, or if their dtype does not match the module's parameters.
    """
    version = get_version(inputs)
    try:
        outputs = run_module(module, copy_if_modified(module, inputs), kind)
    except RuntimeError as error:
        dtypes = {p.dtype for p in module.parameters()}
        if "type" in str(error) and dtypes and inputs.is_floating_point() and inputs.dtype not in dtypes:
            problem = f"has parameters in {', '.join(map(str, dtypes))} and is given {inputs.dtype}"
            right = f"{problem}: convert the whole net, and its inputs"
            raise SettingError(kind, type(module).__name__, right) from error
        raise
    if get_version(inputs) != version:
        right = "changes its inputs, which other parts read: hooks on its first layer must not work in place"
        raise SettingError(kind, type(module).__name__, right)
    return outputs


def uncompiled(function: Callable[..., Tensor]) -> Callable[..., Tensor]:
    """Return the function, which `torch.compile` leaves as it is. Unlike its decorator, this imports no compiler."""
    return torch.compiler.disable(function) if torch.compiler.is_compiling() else function


def is_hugging_face(module: nn.Module) -> bool:
    """Return whether a module is or contains a model of Hugging Face, or the first block of one."""
    return any(hasattr(inner, "main_input_name") for inner in module.modules())


def is_early_exit(module: nn.Module) -> bool:
    """Return whether a module is a `hugging_face.EarlyExit`, which reads the net's parameters and trains none."""
    return hasattr(module, "choose_words")


def pick_logits(outputs: Any) -> Any:
    """Return the logits among the outputs of a model of Hugging Face, and other outputs as they are."""
    return outputs.logits if isinstance(outputs, dict) and hasattr(outputs, "logits") else outputs


def check_no_foreign_leaves(kind: str, module: nn.Module, inputs: Tensor, outputs: Tensor) -> None:
    """Raise `SettingError` if the outputs depend on trainable tensors other than `inputs` and the module's parameters.

    These would get no gradient. A module that has passed is not checked again.
    """
    if outputs.grad_fn is None or module in CHECKED or is_early_exit(module):
        return
    leaves = [*find_leaves(outputs)]
    if is_hugging_face(module):
        # For its checkpoints, Hugging Face makes the embedded inputs a leaf.
        leaves = [leaf for leaf in leaves if isinstance(leaf, nn.Parameter)]
    if not {id(inputs), *map(id, module.parameters())}.issuperset(map(id, leaves)):
        problem = "reads another block's features or weights, to which no gradient goes back"
        raise SettingError(kind, type(module).__name__, f"{problem}: cut elsewhere, or freeze or detach them")
    CHECKED.add(module)


def check_loss_reads_no_weights(loss: Loss, auxiliary: nn.Module, logits: Tensor, mean_loss: Tensor) -> None:
    """Raise `SettingError` if a loss reads trainable tensors to which it gives no gradient, as a penalty does.

    A loss that has passed with this auxiliary net is not checked again.
    """
    if mean_loss.grad_fn is None or CHECKED_LOSSES.get(auxiliary) == id(loss):
        return
    own = [*find_leaves(logits), *auxiliary.parameters(), *(loss.parameters() if isinstance(loss, nn.Module) else ())]
    if not {*map(id, own)}.issuperset(map(id, find_leaves(mean_loss))):
        problem = "reads weights that get no gradient from it"
        right = "call a penalty's own `.backward()`, make the loss a module with its parameters, or detach them"
        raise SettingError("loss", getattr(loss, "__name__", type(loss).__name__), f"{problem}: {right}")
    CHECKED_LOSSES[auxiliary] = id(loss)


def find_leaves(outputs: Tensor) -> Iterator[Tensor]:
    """Yield the tensors at which a backward pass from `outputs` ends."""
    waiting = [get_gradient_edge(outputs).node] if outputs.requires_grad else []
    seen = set(waiting)
    while waiting:
        node = waiting.pop()
        if hasattr(node, "variable"):
            yield node.variable
        unseen = {source for source, _ in node.next_functions if source is not None} - seen
        seen |= unseen
        waiting += unseen


def copy_if_modified(module: nn.Module, inputs: Tensor) -> Tensor:
    """Return a copy of the inputs if the module might change them in place, since other modules read them too."""
    if isinstance(module, Absent):
        return inputs
    while type(module) is nn.Sequential and len(module):
        module = next(iter(module))
    return inputs if type(module) in NOT_IN_PLACE else inputs.clone()


def is_differentiable(tensor: Tensor) -> bool:
    """Return whether a tensor of this type can have a gradient."""
    return tensor.is_floating_point() or tensor.is_complex()


@dataclass
class HeadPass:
    """The loss of one auxiliary net, and the gradients of this loss."""

    loss: Tensor
    correct: Tensor  # number of correct predictions
    output_gradient: Tensor | None  # at the block's output, (N, ...); None if the loss does not depend on it
    gradients: Tensors  # of the auxiliary net's parameters
    loss_gradients: Tensors  # of the loss's own parameters, if it has any
    error: Tensor | None = None  # gradient at the logits, if requested


def run_head(
    auxiliary: nn.Module, outputs: Tensor, labels: Any, loss: Loss, *, gradient: bool, train: bool, error: bool = False
) -> HeadPass:
    """Compute the loss of an auxiliary net on a block's outputs, which are detached first.

    Args:
        auxiliary: The auxiliary net.
        outputs: The block's outputs, (N, ...).
        labels: The labels, as the loss expects them.
        loss: A function of (logits, labels) that returns the mean over the batch.
        gradient: Also compute the gradient at the outputs.
        train: Also compute the gradients of the parameters of the auxiliary net, and of the loss if it has any.
        error: Also compute the gradient at the logits.
    """
    leaf = outputs.detach().requires_grad_(gradient and is_differentiable(outputs))
    parameters = get_trainable(auxiliary) if train else {}
    loss_parameters = get_trainable(loss) if train and isinstance(loss, nn.Module) else {}
    loss_parameters = {
        name: p for name, p in loss_parameters.items() if not any(p is other for other in parameters.values())
    }
    with torch.set_grad_enabled(gradient or train):
        mean_loss, logits = compute_auxiliary_loss(auxiliary, leaf, labels, loss)
        check_no_foreign_leaves("auxiliary", auxiliary, leaf, logits)
    if mean_loss.numel() != 1:
        raise SettingError("loss", tuple(mean_loss.shape), "must be one number for a batch, the mean over it")
    check_loss_reads_no_weights(loss, auxiliary, logits, mean_loss)
    if logits.requires_grad and not mean_loss.requires_grad:
        right = "has no gradient: take mode = finite_differences, with None for all auxiliary nets and the classifier"
        raise SettingError("loss", getattr(loss, "__name__", type(loss).__name__), right)
    variables = [leaf] if leaf.requires_grad else []
    variables += [*parameters.values(), *loss_parameters.values()]
    if error:
        variables.append(logits)
    computed = (
        torch.autograd.grad(mean_loss, variables, allow_unused=True) if variables and mean_loss.requires_grad else ()
    )
    by_id = {id(tensor): value for tensor, value in zip(variables, computed, strict=False) if value is not None}
    has_classes = isinstance(labels, Tensor) and not labels.is_floating_point() and logits.dim() > 1
    if has_classes and not logits.is_complex() and labels.shape == logits.shape[:1] + logits.shape[2:]:
        correct = (logits.argmax(1) == labels).sum()
    else:
        correct = logits.new_zeros((), dtype=torch.long)
    gradients, loss_gradients = (
        {name: by_id[id(p)] for name, p in tensors.items() if id(p) in by_id}
        for tensors in (parameters, loss_parameters)
    )
    return HeadPass(mean_loss.detach(), correct, by_id.get(id(leaf)), gradients, loss_gradients, by_id.get(id(logits)))


def compute_auxiliary_loss(auxiliary: nn.Module, outputs: Tensor, labels: Any, loss: Loss) -> tuple[Tensor, Tensor]:
    """Return the loss () of an auxiliary net on a block's outputs, and its logits."""
    outputs, labels = cast_for(auxiliary, outputs, labels)
    logits = run_intact(auxiliary, outputs, "auxiliary")
    is_per_token = logits.dim() == 3 and getattr(labels, "shape", None) == logits.shape[:2] != logits.shape[::2]
    if is_per_token and loss is cross_entropy:
        right = "is for one label per sample: take losses.token_cross_entropy or losses.next_token_cross_entropy"
        raise SettingError("loss", "cross_entropy", right)
    mean = loss(logits, labels)
    if isinstance(mean, Real):
        mean = logits.new_tensor(float(mean), dtype=torch.promote_types(logits.real.dtype, torch.float32))
    if isinstance(auxiliary, Predsim):
        mean = auxiliary.loss(copy_if_modified(auxiliary.embedding, outputs), logits, labels, mean)
    return mean, logits


def zero_if_empty(losses: Tensor, logits: Tensor) -> Tensor:
    """Return 0 for a mean over no labels. torch makes it NaN, and its gradient 0 only in a backward pass."""
    return losses.masked_fill(losses.isnan() & logits.real.amax().isfinite(), 0)


def cast_for(auxiliary: nn.Module, outputs: Tensor, labels: Any) -> tuple[Tensor, Any]:
    """Convert a block's outputs, and labels of the same type, to the type of an auxiliary net's parameters.

    So auxiliary nets in float32, as `heads` makes them, fit a net in any other type. Early exits renumber the labels.
    """
    if is_early_exit(auxiliary):
        return outputs, auxiliary.choose_words(labels)
    if not outputs.is_floating_point() or any(p.dtype == outputs.dtype for p in auxiliary.parameters()):
        return outputs, labels
    if not (dtypes := [p.dtype for p in auxiliary.parameters() if p.is_floating_point()]):
        return outputs, labels
    has_same_dtype = isinstance(labels, Tensor) and labels.dtype == outputs.dtype
    return outputs.to(dtypes[0]), labels.to(dtypes[0]) if has_same_dtype else labels


def get_trainable(module: nn.Module, recurse: bool = True) -> Tensors:
    """Return a module's trainable parameters, keyed by name. Without `recurse`, leave out those of submodules."""
    return {name: p for name, p in module.named_parameters(recurse=recurse) if p.requires_grad}


def uses_batch_statistics(module: nn.Module) -> bool:
    """Return whether a BatchNorm in `module` normalises with batch statistics, so that samples interact."""
    return any(isinstance(m, BatchNorm) and (m.training or m.running_mean is None) for m in module.modules())


@contextmanager
def frozen_statistics(*modules: nn.Module) -> Iterator[None]:
    """Keep BatchNorm from updating its running statistics inside this context. It normalises as usual.

    Forward-mode differentiation needs this, because it does not support changing buffers in place.
    """
    layers = [layer for module in modules for layer in module.modules() if isinstance(layer, BatchNorm)]
    tracking = [layer for layer in layers if layer.training and layer.track_running_stats]
    tracking = [layer for layer in tracking if not is_lazy(layer.running_mean)]  # or they would never be created
    for layer in tracking:
        layer.track_running_stats = False
    try:
        yield
    finally:
        for layer in tracking:
            layer.track_running_stats = True


def compute_block_inputs(blocks: Sequence[nn.Module], inputs: Tensor) -> list[Tensor]:
    """Return the inputs of every block, from a separate forward pass that changes nothing and keeps no graph."""
    features = [inputs]
    with torch.no_grad(), frozen_statistics(*blocks), never_reentrant(blocks):
        for block in list(blocks)[:-1]:
            features.append(run_intact(block, features[-1]))
    return features


@contextmanager
def _record_calls(block: nn.Module, samples: int) -> Iterator[list[LayerCall]]:
    calls: list[LayerCall] = []

    def record(layer: nn.Module, arguments: tuple[Tensor, ...], options: dict[str, Any], outputs: Tensor) -> None:
        if not (isinstance(outputs, Tensor) and len(arguments) == 1 and set(options.values()) <= {None}):
            right = "has no per-sample weight gradients: it must take and give one tensor; take averaged, or activity"
            raise SettingError("layer", type(layer).__name__, right)
        if (shape := tuple(arguments[0].shape))[:1] != (samples,):
            raise SettingError(
                "layer", type(layer).__name__, f"is given {shape} for {samples} samples, {NO_SAMPLE_GRADIENTS}"
            )
        calls.append(LayerCall(layer, arguments[0].detach(), get_gradient_edge(outputs), outputs.shape))

    with forward_hooks(
        [layer for layer in block.modules() if get_trainable(layer, recurse=False)], record, with_kwargs=True
    ):
        yield calls


@contextmanager
def forward_hooks(
    layers: Sequence[nn.Module], hook: Callable[..., Tensor | None], with_kwargs: bool = False
) -> Iterator[None]:
    """Register `hook` as a forward hook of the layers inside this context. It runs before their other hooks."""
    with ExitStack() as stack:
        for layer in layers:
            stack.enter_context(layer.register_forward_hook(hook, prepend=True, with_kwargs=with_kwargs))
        yield
