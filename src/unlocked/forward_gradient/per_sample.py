"""Every sample's contribution to a parameter's gradient, without forming it where possible.

The contribution of sample i is the gradient of the batch's loss with respect to the copy of the parameter that this
sample used. This definition also works with batch statistics. For the layers in `CLOSED_FORM` it is a sum over
positions p,

    G_i = sum_p g_ip u_ip^T

where `g_ip` is the gradient at the layer's outputs, and `u_ip` (the features) is what the weight is multiplied with.
The inner product of two contributions, for gradients `t` and `g` at the outputs, therefore only needs products between
positions:

    <T_i, G_i> = sum_pq (t_ip . g_iq) (u_ip . u_iq)

This is the Gram trick of "ghost norms" (Goodfellow 2015; Li et al. 2022), here for two gradients. Where it would cost
more than forming the contributions, they are formed for a few samples at a time.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn
from torch.func import functional_call, vjp, vmap
from torch.nn import functional
from torch.nn.utils.prune import BasePruningMethod
from torch.nn.utils.spectral_norm import SpectralNorm
from torch.nn.utils.weight_norm import WeightNorm

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import list_hooks
from unlocked.errors import SettingError
from unlocked.forward_gradient import layer_state, projection
from unlocked.forward_gradient.jvp_rules import compute_jvp
from unlocked.forward_gradient.passes import NO_SAMPLE_GRADIENTS, LayerCall

CHUNK_BYTES = {"cpu": 2**23, "cuda": 2**28}  # of contributions formed at once: fits a CPU cache, or keeps a GPU busy
KEPT_CHUNKS = 4  # a parameter's contributions are kept for their weighted sum if they fit into this many chunks
BATCH_NORMS = (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d)
REPARAMETRISED = (BasePruningMethod, SpectralNorm, WeightNorm)  # hooks of torch.nn.utils that compute the weight
CLOSED_FORM = (nn.Linear, nn.Conv2d, nn.GroupNorm, *BATCH_NORMS)
REPEATABLE: WeakKeyDictionary[nn.Module, bool] = WeakKeyDictionary()  # checked layers, with whether they were training


def has_closed_form(layer: nn.Module) -> bool:
    """Return whether the layer's outputs are its weight times features of its inputs, plus bias.

    Other layers are differentiated sample by sample, with torch.func.
    """
    has_unusual_padding = isinstance(layer, nn.Conv2d) and (
        layer.padding_mode != "zeros" or isinstance(layer.padding, str)
    )
    return type(layer) in CLOSED_FORM and not has_unusual_padding


def explain_unsupported(layer: nn.Module) -> str:
    """Return why the gradient of a layer cannot be computed from its parameters and inputs; empty if it can."""
    if any(isinstance(hook, REPARAMETRISED) for hook in list_hooks(layer, "forward_pre")):
        return "makes its weight of other parameters (pruning, weight or spectral norm)"
    if isinstance(layer, (nn.Embedding, nn.EmbeddingBag)) and (layer.sparse or layer.max_norm is not None):
        return "has sparse gradients, or changes its weight while it runs (max_norm)"
    if any(parameter.is_complex() for parameter in layer.parameters(recurse=False)):
        return "has complex weights"
    return ""


def check_repeatable(call: LayerCall) -> None:
    """Raise `SettingError` if a layer that has to run again for each sample would then compute something else."""
    layer = call.layer
    if has_closed_form(layer) or REPEATABLE.get(layer) == layer.training:
        return
    generators = GlobalGenerators([call.inputs.device])
    before = generators.get_state()
    with torch.no_grad(), generators.forked(), layer_state.on_copies(layer_state.list_holders(layer)):
        first, second = (layer.forward(call.inputs.clone()) for _ in range(2))
        if generators.has_drawn_since(before) or projection.differ(first, second):
            right = f"has parameters and computes something else at every call, {NO_SAMPLE_GRADIENTS}"
            raise SettingError("layer", type(layer).__name__, right)
    REPEATABLE[layer] = layer.training


def normalise_inputs(layer: nn.Module, inputs: Tensor) -> Tensor:
    """Return the layer's inputs (N, ...) after its normalisation, if it has one.

    This needs the whole batch because of batch statistics, while `extract_features` can take some of the samples.
    """
    if isinstance(layer, nn.GroupNorm):
        return functional.group_norm(inputs, layer.num_groups, eps=layer.eps)
    if not isinstance(layer, BATCH_NORMS):
        return inputs
    uses_batch = layer.training or layer.running_mean is None
    mean, var = (None, None) if uses_batch else (layer.running_mean, layer.running_var)
    return functional.batch_norm(inputs, mean, var, training=uses_batch, eps=layer.eps)


def extract_features(layer: nn.Module, inputs: Tensor) -> Tensor:
    """Return what the weight is multiplied with, as (N, groups, positions, in).

    The scale of a normalisation layer is treated as a convolution with one group per channel.
    """
    return extract_patches(layer, inputs) if isinstance(layer, nn.Conv2d) else flatten_positions(layer, inputs).mT


def extract_patches(layer: nn.Conv2d, inputs: Tensor) -> Tensor:
    """Return the features of a convolution: the patches of its inputs.

    The last dimension runs over kernel rows, kernel columns and channels. This is the order of images in channels-last
    format, so most of a patch is contiguous, and copying it takes at most a third of the time of `functional.unfold`.
    """
    down, right = layer.padding
    padded = functional.pad(inputs, (right, right, down, down)).permute(0, 2, 3, 1).contiguous()
    for axis, stride, dilation, size in zip((1, 2), layer.stride, layer.dilation, layer.kernel_size, strict=True):
        padded = padded.unfold(axis, dilation * (size - 1) + 1, stride)[..., ::dilation]
    windows_by_group = padded.permute(0, 1, 2, 4, 5, 3).flatten(3, 4).unflatten(4, (layer.groups, -1))
    return windows_by_group.permute(0, 4, 1, 2, 3, 5).flatten(4).flatten(2, 3)


def flatten_positions(layer: nn.Module, outputs: Tensor) -> Tensor:
    """Reshape a layer's outputs, or the gradients there, to (N, groups, out, positions)."""
    if isinstance(layer, nn.Linear):
        return outputs.reshape(len(outputs), 1, -1, outputs.shape[-1]).mT
    groups = layer.groups if isinstance(layer, nn.Conv2d) else outputs.shape[1]
    return outputs.reshape(len(outputs), groups, outputs.shape[1] // groups, -1)


class _WithoutHooks(nn.Module):
    """Runs a layer without its hooks."""

    def __init__(self, layer: nn.Module) -> None:
        super().__init__()
        self.layer = layer

    def forward(self, inputs: Tensor) -> Tensor:
        outputs: Tensor = self.layer.forward(inputs)
        return outputs


@dataclass(frozen=True, eq=False)
class Use:
    """One call of a layer that owns the parameter, and the gradient at the outputs of this call."""

    call: LayerCall
    name: str  # the parameter's name in the layer, e.g. `weight`
    parameter: Tensor
    gradient: Tensor  # at the outputs of the call

    @property
    def layer(self) -> nn.Module:
        return self.call.layer

    def prepare_inputs(self) -> Tensor:
        """Return the whole batch's inputs in the parameter's type, normalised if the layer normalises them."""
        inputs = self.call.inputs
        if inputs.is_floating_point():
            inputs = inputs.to(self.parameter.dtype)
        return normalise_inputs(self.layer, inputs) if self.name == "weight" and has_closed_form(self.layer) else inputs

    def slice_gradient(self, part: slice) -> Tensor:
        return self.gradient[part].to(self.parameter.dtype)

    def prefers_gram(self) -> bool:
        """Return whether `gram` needs fewer multiplications than forming the contributions, for two inner products."""
        if self.name == "bias" or not has_closed_form(self.layer):
            return False
        groups, outputs, positions = flatten_positions(self.layer, self.gradient[:1]).shape[1:]
        inputs = self.parameter.numel() // (groups * outputs)
        return positions * (inputs + 2 * outputs) < 2 * inputs * outputs

    def gram(self, inputs: Tensor, left: Tensor, rights: Sequence[Tensor]) -> list[Tensor]:
        """Return the inner products <L_i, R_i> (N,) of contributions to the weight's gradient, without forming these.

        L belongs to the gradient `left` at the outputs, and R to each of `rights`.
        """
        features = extract_features(self.layer, inputs)
        left = flatten_positions(self.layer, left)
        feature_products = features @ features.mT
        return [
            (feature_products * (left.mT @ flatten_positions(self.layer, right))).flatten(1).sum(1) for right in rights
        ]

    def form_contributions(self, inputs: Tensor, gradients: Sequence[Tensor]) -> list[Tensor]:
        """Return the contributions (N, *parameter shape) for each of several gradients at the outputs."""

        def differentiate_sample(inputs: Tensor, *at_outputs: Tensor) -> tuple[Tensor, ...]:
            pull_back = vjp(self._make_sample_function(inputs), self.parameter.detach())[1]
            return tuple(pull_back(gradient)[0] for gradient in at_outputs)

        if not has_closed_form(self.layer):
            return list(vmap(differentiate_sample)(inputs, *gradients))
        flat_gradients = [flatten_positions(self.layer, gradient) for gradient in gradients]
        if self.name == "bias":
            return [gradient.sum(3).flatten(1) for gradient in flat_gradients]
        features = extract_features(self.layer, inputs)
        if isinstance(self.layer, nn.Conv2d):
            outputs, channels, *kernel = self.parameter.shape
            return [
                (gradient @ features).reshape(-1, outputs, *kernel, channels).movedim(-1, 2)
                for gradient in flat_gradients
            ]
        rows = [
            (gradient * features.mT).sum(3) if features.shape[3] == 1 else gradient @ features
            for gradient in flat_gradients
        ]
        return [row.reshape(len(row), *self.parameter.shape) for row in rows]

    def compute_response(self, inputs: Tensor, direction: Tensor) -> Tensor:
        """Return the first-order change of the outputs if sample i's copy of the parameter moves by `direction[i]`."""

        def differentiate_sample(inputs: Tensor, move: Tensor) -> Tensor:
            return compute_jvp(self._make_sample_function(inputs), self.parameter.detach(), move)

        if not has_closed_form(self.layer):
            return vmap(differentiate_sample)(inputs, direction)
        groups, outputs, positions = flatten_positions(self.layer, self.gradient[:1]).shape[1:]
        if self.name == "weight" and isinstance(self.layer, nn.Conv2d):
            direction = direction.movedim(2, -1)
        moves = direction.reshape(len(direction), groups, outputs, -1)
        change = (
            moves.expand(-1, -1, -1, positions)
            if self.name == "bias"
            else moves @ extract_features(self.layer, inputs).mT
        )
        change = change.mT if isinstance(self.layer, nn.Linear) else change
        return change.reshape(len(direction), *self.call.shape[1:])

    def _make_sample_function(self, inputs: Tensor) -> Callable[[Tensor], Tensor]:
        """Return a function that maps the parameter to the outputs of one sample.

        `inputs` are those that the layer received after its own pre-forward hooks.
        """
        bare = _WithoutHooks(self.layer)
        key = f"layer.{self.name}"
        return lambda value: functional_call(bare, {key: value}, (inputs.unsqueeze(0),)).squeeze(0)


@dataclass(frozen=True, eq=False)
class Contributions:
    """Every sample's contribution to one parameter's gradient, (N, *parameter shape), computed only when needed."""

    parameter: Tensor
    samples: int
    uses: list[Use] = field(default_factory=list)
    kept: list[Tensor] = field(default_factory=list)  # formed by `inner`, and reused by `sum_weighted`

    @torch.no_grad()
    def inner(self, others: Sequence[Contributions]) -> list[Tensor]:
        """Return <self_i, other_i> (N,) for each of `others`, which belong to the same parameter."""
        if not self.uses:
            return [self.parameter.new_zeros(self.samples) for _ in others]
        vectors = list(dict.fromkeys([self, *others]))
        prepared = [use.prepare_inputs() for use in self.uses]
        first = self.uses[0]
        by_part: list[list[Tensor]] = []
        self.kept.clear()
        for part in self._slice_samples():
            if len(self.uses) == 1 and first.prefers_gram():
                rights = [other.uses[0].slice_gradient(part) for other in others]
                by_part.append(first.gram(prepared[0][part], first.slice_gradient(part), rights))
            else:
                rows = dict(zip(vectors, _form_contributions(vectors, prepared, part), strict=True))
                if self.samples * self.parameter.numel() <= KEPT_CHUNKS * self._count_chunk_entries():
                    self.kept.append(rows[self])
                by_part.append([projection.inner(rows[self], rows[other], True) for other in others])
        return [torch.cat(parts) for parts in zip(*by_part, strict=True)]

    @torch.no_grad()
    def inner_with(self, direction: Tensor) -> Tensor:
        """Return <self_i, direction_i> (N,) for a tensor `direction` (N, *parameter shape).

        The contributions are not formed: the change of the outputs along `direction` is multiplied by the gradient
        there.
        """
        total = direction.new_zeros(len(direction))
        for use, response in zip(self.uses, self.compute_responses(direction), strict=True):
            total += projection.inner(response, use.slice_gradient(slice(None)), True)
        return total

    @torch.no_grad()
    def sum_weighted(self, coefficients: Tensor) -> Tensor:
        """Return the weighted sum over samples, `sum_i c_i self_i`, for coefficients (N,)."""
        if self.kept:
            rows = torch.cat(self.kept)
            self.kept.clear()
            return projection.weighted_sum(coefficients, rows)
        if len(self.uses) == 1:
            # backpropagate through this layer only, to its parameter
            use = self.uses[0]
            scaled = projection.scale(coefficients, use.gradient).to(use.gradient.dtype)
            return torch.autograd.grad(use.call.outputs, self.parameter, scaled, retain_graph=True)[0]
        prepared = [use.prepare_inputs() for use in self.uses]
        total = torch.zeros_like(self.parameter)
        for part in self._slice_samples():
            total += projection.weighted_sum(coefficients[part], _form_contributions([self], prepared, part)[0])
        return total

    @torch.no_grad()
    def compute_responses(self, direction: Tensor | None = None) -> list[Tensor]:
        """Return the first-order change of the outputs of every use when each sample's copy of the parameter moves.

        It moves by `direction` (N, *parameter shape) or, if that is None, by the sample's contribution.
        """
        prepared = [use.prepare_inputs() for use in self.uses]
        by_part: list[list[Tensor]] = []
        for part in self._slice_samples():
            moves = _form_contributions([self], prepared, part)[0] if direction is None else direction[part]
            by_part.append(
                [use.compute_response(inputs[part], moves) for use, inputs in zip(self.uses, prepared, strict=True)]
            )
        return [torch.cat(parts) for parts in zip(*by_part, strict=True)]

    def _slice_samples(self) -> Iterator[slice]:
        """Yield slices of samples whose contributions and features fit into `CHUNK_BYTES` together.

        Yields nothing if the parameter is not used.
        """
        kernel = self.parameter[0, 0].numel() if self.parameter.dim() > 2 else 1
        entries = 2 * self.parameter.numel() + sum(kernel * use.call.inputs[0].numel() for use in self.uses)
        step = max(1, self._count_chunk_entries() // entries)
        if self.uses:
            yield from (slice(start, start + step) for start in range(0, self.samples, step))

    def _count_chunk_entries(self) -> int:
        """Return how many entries of the parameter's type fit into `CHUNK_BYTES`."""
        return CHUNK_BYTES.get(self.parameter.device.type, CHUNK_BYTES["cpu"]) // self.parameter.element_size()


def _form_contributions(vectors: Sequence[Contributions], prepared: Sequence[Tensor], part: slice) -> list[Tensor]:
    """Return the contributions (n, *parameter shape) of the samples in `part`, for each of `vectors`.

    Features are computed only once for all of them.
    """
    total: list[Tensor] = []
    for uses, inputs in zip(zip(*(vector.uses for vector in vectors), strict=True), prepared, strict=True):
        rows = uses[0].form_contributions(inputs[part], [use.slice_gradient(part) for use in uses])
        total = [a + b for a, b in zip(total, rows, strict=True)] if total else rows
    return total
