"""Creates auxiliary nets for custom blocks, to fit the shapes of their outputs. Uses torch's global generator."""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from unlocked._utils.generators import GlobalGenerators
from unlocked._utils.torch_internals import get_slots
from unlocked.errors import SettingError
from unlocked.forward_gradient import side_inputs
from unlocked.forward_gradient.hugging_face import EarlyExit, Layers
from unlocked.forward_gradient.layer_state import copy_values, fill_slots, read_slots
from unlocked.forward_gradient.passes import compute_block_inputs
from unlocked.vision import auxiliary
from unlocked.vision.models import build_dense
from unlocked.vision.predsim import Predsim, Spread, build_for_maps

Shape = Sequence[int]  # of one sample: (features,), (tokens, features), a `Signal` or (channels, height, width)


class Signal(tuple[int, int]):
    """The shape (channels, length) of a `Conv1d`'s output, which would otherwise pass for (tokens, features)."""


class SpreadOverTokens(Spread):
    """The standard deviation over tokens, (N, tokens, features) to (N, features), without padding."""

    def __init__(self) -> None:
        super().__init__(-1)

    def forward(
        self, inputs: Tensor, attention_mask: Tensor | None = None, src_key_padding_mask: Tensor | None = None
    ) -> Tensor:
        padding = _find_padding(inputs, attention_mask, src_key_padding_mask)
        if padding is None:
            return super().forward(inputs)
        variance = _average_tokens((inputs - _average_tokens(inputs, padding).unsqueeze(1)).square(), padding)
        return variance.clamp_min(torch.finfo(variance.dtype).tiny).sqrt()


class MeanOverTokens(nn.Module):
    """The mean over tokens, (N, tokens, features) to (N, features), without padding.

    The side input `attention_mask` is 0 for padding, as in Hugging Face; `src_key_padding_mask` is True, as in torch.
    """

    def forward(
        self, inputs: Tensor, attention_mask: Tensor | None = None, src_key_padding_mask: Tensor | None = None
    ) -> Tensor:
        padding = _find_padding(inputs, attention_mask, src_key_padding_mask)
        return inputs.mean(1) if padding is None else _average_tokens(inputs, padding)


def _average_tokens(inputs: Tensor, padding: Tensor) -> Tensor:
    return inputs.masked_fill(padding, 0).sum(1) / (~padding).sum(1).clamp_min(1)


def _find_padding(inputs: Tensor, attention_mask: Tensor | None, padding_mask: Tensor | None) -> Tensor | None:
    """Return which tokens are padding, (N, tokens, 1)."""
    if attention_mask is not None:
        padding_mask = attention_mask == 0
    if padding_mask is None:
        return None
    if padding_mask.shape != inputs.shape[:2]:
        raise SettingError("mask", tuple(padding_mask.shape), f"must be (samples, tokens): {tuple(inputs.shape[:2])}")
    return padding_mask.bool().unsqueeze(-1)


def shapes(blocks: Sequence[nn.Module], inputs: Tensor | None = None, **side: Any) -> list[Shape]:
    """Return the shape of one sample at the output of every block but the last.

    The blocks run once for this; afterwards, their buffers and the random generators are as before.

    Args:
        blocks: The K blocks.
        inputs: A batch, (N, ...).
        **side: Its side inputs. `labels` may be among them, and have no effect.

    Returns:
        K - 1 shapes, without the batch dimension.

    Raises:
        SettingError: If a block does not return one tensor.
    """
    inputs, side = side_inputs.separate_inputs(blocks[0], inputs, side | {"labels": None})
    layers = [layer for block in blocks for layer in block.modules()]
    lazy_norms = [layer for layer in layers if is_lazy(getattr(layer, "running_mean", None))]
    holders = [get_slots(layer, "buffers") for layer in layers]
    slots = [(holder, name) for holder in holders for name, buffer in holder.items() if not is_lazy(buffer)]
    buffers = read_slots(slots)
    fill_slots(slots, copy_values(buffers))
    try:
        with GlobalGenerators([inputs.device]).forked(), side_inputs.passing_side_inputs(side, blocks):
            sample_shapes = [features.shape[1:] for features in compute_block_inputs(blocks, inputs)[1:]]
    finally:
        fill_slots(slots, buffers)
    for layer in lazy_norms:
        layer.reset_running_stats()
    return [_mark_signal(shape, blocks[: index + 1]) for index, shape in enumerate(sample_shapes)]


def _mark_signal(shape: Shape, blocks: Sequence[nn.Module]) -> Shape:
    """Return the shape as a `Signal` if the blocks' last layer with weights is a `Conv1d` with these channels."""
    layers = [layer for block in blocks for layer in block.modules() if isinstance(layer, (nn.Conv1d, nn.Linear))]
    is_signal = len(shape) == 2 and layers and getattr(layers[-1], "out_channels", None) == shape[0]
    return Signal(shape) if is_signal else shape


def linear(shapes: Sequence[Shape], classes: int) -> list[nn.Module]:
    """Create auxiliary nets with a single linear layer, after normalisation and pooling.

    Maps are pooled to 2×2; tokens and signals are averaged. Outputs of shape (features,) get the linear layer alone.

    Args:
        shapes: The shapes of the blocks' outputs, from `shapes`.
        classes: The number of classes.

    Returns:
        One auxiliary net per shape.
    """
    return [_build_head("linear", shape, classes) for shape in shapes]


def per_token(shapes: Sequence[Shape], classes: int) -> list[nn.Module]:
    """Create auxiliary nets that predict for each token, by normalisation and a linear layer.

    Their logits are (N, tokens, classes), which the functions of `losses` take.

    Args:
        shapes: The shapes (tokens, features) of the blocks' outputs, from `shapes`.
        classes: The number of classes. For the words of a language model, take `language_model`.

    Returns:
        One auxiliary net per shape.
    """
    return [nn.Sequential(nn.LayerNorm(shape[-1]), nn.Linear(shape[-1], classes)) for shape in shapes]


def language_model(blocks: Sequence[nn.Module]) -> list[nn.Module]:
    """Create auxiliary nets that apply a language model's own head to every block's output. They train nothing.

    Their softmax is over the words that occur in the batch, which saves most of the projection on the vocabulary.
    So their losses are lower than the model's own would be.

    Args:
        blocks: The K blocks that `split` has made of a model of Hugging Face.

    Returns:
        K - 1 auxiliary nets.
    """
    if others := [block for block in blocks if not isinstance(block, Layers)]:
        raise SettingError("blocks", type(others[0]).__name__, "must be those of split(model), for Hugging Face")
    return [EarlyExit(block) for block in blocks][:-1]


def cnn(shapes: Sequence[Shape], classes: int, hidden: int = 32) -> list[nn.Module]:
    """Create the paper's convolutional auxiliary nets, for outputs of shape (channels, height, width).

    Args:
        shapes: The shapes of the blocks' outputs, from `shapes`.
        classes: The number of classes.
        hidden: The number of channels in each net.

    Returns:
        One auxiliary net per shape.

    Raises:
        SettingError: If a shape is not (channels, height, width).
    """
    return [_build_head("cnn", shape, classes, hidden) for shape in shapes]


def mlp(shapes: Sequence[Shape], classes: int, hidden: int = 1024) -> list[nn.Module]:
    """Create auxiliary nets with three hidden layers and ReLU, and a linear layer.

    Maps are pooled to 2×2 first. Tokens are normalised and averaged.

    Args:
        shapes: The shapes of the blocks' outputs, from `shapes`.
        classes: The number of classes.
        hidden: The number of units in each hidden layer.

    Returns:
        One auxiliary net per shape.
    """
    return [_build_head("mlp", shape, classes, hidden) for shape in shapes]


def predsim(shapes: Sequence[Shape], classes: int) -> list[nn.Module]:
    """Create auxiliary nets whose loss is "predsim" (Nøkland and Eidnes 2019).

    It is 0.01 times the loss of a linear layer's logits, plus 0.99 times the mean squared error between the similarity
    matrices of the batch's outputs and of its labels. The labels must be classes (N,) or probabilities (N, classes).
    Before they are compared, maps pass through a 3×3 convolution, and tokens and features through a linear layer.

    Args:
        shapes: The shapes of the blocks' outputs, from `shapes`.
        classes: The number of classes.

    Returns:
        One auxiliary net per shape.
    """
    return [_build_predsim(shape, classes) for shape in shapes]


def _build_predsim(shape: Shape, classes: int) -> nn.Module:
    if len(shape) == 3:
        return build_for_maps(shape[0], shape[1:], classes)
    classifier = _build_head("linear", shape, classes)
    embedding = nn.Linear(shape[-1], shape[-1], bias=False)
    return Predsim(nn.Sequential(embedding, SpreadOverTokens()) if len(shape) == 2 else embedding, classifier)


def _build_head(name: str, shape: Shape, classes: int, hidden: int = 0) -> nn.Module:
    if len(shape) == 1 and name != "cnn":
        return nn.Linear(*shape, classes) if name == "linear" else build_dense(*shape, hidden, hidden, hidden, classes)
    if isinstance(shape, Signal) and name != "cnn":
        return nn.Sequential(nn.AdaptiveAvgPool1d(1), nn.Flatten(), _build_head(name, shape[:1], classes, hidden))
    if len(shape) == 2 and name != "cnn":
        return nn.Sequential(nn.LayerNorm(shape[1]), MeanOverTokens(), _build_head(name, shape[1:], classes, hidden))
    if len(shape) != 3:
        right = "must be (channels, height, width)"
        if name != "cnn":
            right += ", (tokens, features) or (features,)"
        raise SettingError("shape", tuple(shape), right)
    return auxiliary.build(name, channels=shape[0], classes=classes, hidden=hidden, norm="batch")
