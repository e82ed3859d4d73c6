"""Records one path through a model's `forward` with torch.fx, without an example of its inputs.

torch.fx gives up where Python needs a value, as in `if x.dim() == 3` or `range(len(x))`. Here this is a question: it is
answered by a guess, and becomes a node of the graph. When the graph runs, the node gives the true answer, and if that
differs, another path is recorded. Random numbers, new tensors, `no_grad`, autocast and checkpoints are recorded too,
which torch.fx would fix at one value or leave out.
"""

import inspect
import operator
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, fx, nn
from torch.fx.proxy import Attribute
from torch.overrides import TorchFunctionMode

from unlocked._utils.generators import GlobalGenerators
from unlocked.forward_gradient.checkpoints import never_reentrant

Answers = tuple[Any, ...]
MAX_PATHS = 48  # that are tried in one search
MAX_GUESSES = 500  # on one path; a loop may never end with guessed answers
MAX_TRUE_GUESSES = 100  # the same if conditions are guessed to be true, with which most loops never end
SIZES = (2, 1, 3, 4)
GUESSES: dict[Any, Answers] = {bool: (False, True), len: SIZES, int: SIZES, operator.index: SIZES, float: (1.0,)}
CONVERSIONS: dict[str, Any] = {"__bool__": bool, "__int__": int, "__index__": operator.index, "__float__": float}
RANDOM_FUNCTIONS = ((random, ("random", "uniform", "randint")), (np.random, ("rand", "random", "uniform", "randint")))
IN_PLACE = (operator.iadd, operator.isub, operator.imul, operator.itruediv, operator.ior, operator.iand)


def side_input(name: str) -> None:
    """The target of the nodes that stand for side inputs. It is never called."""


class ModelCall(nn.Module):
    """Calls a model with its input and the side inputs of these `names`; its other arguments keep their defaults."""

    def __init__(self, model: nn.Module, names: Sequence[str]) -> None:
        super().__init__()
        self.model = model
        self.names = names

    def forward(self, inputs: Any) -> Any:
        side = {name: inputs.tracer.create_proxy("call_function", side_input, (name,), {}) for name in self.names}
        return self.model(inputs, **side)


@dataclass(frozen=True)
class Recording:
    """One path through a `forward`.

    Attributes:
        whole: The module to which the names in the nodes refer.
        nodes: In the order of execution: the input, the side inputs, and last, unless there was an error, the output.
        answers: Those to the questions on this path.
        error: What the `forward` raised, or None.
        lost: Effects of the `forward` that the nodes do not have, in words.
    """

    whole: ModelCall
    nodes: list[fx.Node]
    answers: Answers
    error: Exception | None
    lost: tuple[str, ...]


def record_paths(
    model: nn.Module, cuts: Sequence[str], names: Sequence[str], given: Answers = ()
) -> Iterator[Recording]:
    """Yield paths that begin with the `given` answers. After an error, the latest guess is changed first."""
    waiting = deque([(given, False)])
    for number in range(MAX_PATHS):
        if not waiting:
            return
        start, assume_true = waiting.popleft()
        # A new thread is free of the caller's modes of torch, such as autocast, forward mode and the compiler.
        with ThreadPoolExecutor(1) as thread:
            recording = thread.submit(_record_path, ModelCall(model, names), cuts, start, assume_true).result()
        yield recording
        questions = [node.target for node in recording.nodes if "answer" in node.meta]
        alternatives = [
            ((*recording.answers[:position], other), False)
            for position in range(len(start), len(questions))
            for other in GUESSES[questions[position]]
            if other != recording.answers[position]
            and (questions[position] is bool or recording.error)
            and not assume_true
        ]
        is_near = recording.error and len(questions) <= len(start) + MAX_GUESSES  # the wrong guess is likely the latest
        (waiting.extendleft if is_near else waiting.extend)(alternatives)
        if number == 0 and alternatives:
            waiting.appendleft((given, True))


def list_traced_modules(model: nn.Module, cuts: Sequence[str]) -> list[nn.Module]:
    """Return the modules whose `forward` is recorded: the model, and those that contain a cut."""
    return [model.get_submodule(name) for name in _list_ancestors(cuts)]


def changes_in_place(name: str) -> bool:
    """Return whether the function or method with this name changes its first argument."""
    operators = ("setitem", *(function.__name__ for function in IN_PLACE))
    return name.strip("_") in operators or (name.endswith("_") and name[0] != "_" and name not in ("and_", "or_"))


def _list_ancestors(cuts: Sequence[str]) -> list[str]:
    places = [cut.split(".") for cut in cuts]
    return list(dict.fromkeys(".".join(place[:length]) for place in places for length in range(len(place))))


def _record_path(whole: ModelCall, cuts: Sequence[str], given: Answers, assume_true: bool) -> Recording:
    opened = list_traced_modules(whole.model, cuts)
    tracer = _Tracer(cuts, given, assume_true)
    error = None
    with (
        _restoring_state(opened) as lost,
        _record_type_checks(tracer, opened),
        _record_random_calls(tracer),
        never_reentrant([whole]),
        _RecordOperations(tracer),
    ):
        try:
            tracer.trace(whole)
        except Exception as raised:  # the model's own code runs with stand-ins for tensors, and can raise anything
            error = raised
    return Recording(whole, list(tracer.graph.nodes), tuple(tracer.answers), error, tuple(lost))


@contextmanager
def _restoring_state(modules: Sequence[nn.Module]) -> Iterator[list[str]]:
    """Restore the modules' attributes and the random generators afterwards, and then list what had changed."""
    attributes = [dict(vars(module)) for module in modules]
    generators = GlobalGenerators()
    states = generators.get_state()
    lost: list[str] = []
    with torch.random.fork_rng([]):
        yield lost
    for module, before in zip(modules, attributes, strict=True):
        lost += [f"sets self.{name}" for name, value in vars(module).items() if before.get(name, lost) is not value]
        vars(module).clear()
        vars(module).update(before)
    if generators.has_drawn_since(states):
        lost.append("draws new random numbers outside torch")
        generators.set_state(states)


@contextmanager
def _record_random_calls(tracer: _Tracer) -> Iterator[None]:
    """Record the calls of the functions in `RANDOM_FUNCTIONS` instead of drawing."""

    def recorded(function: Callable[..., Any], *arguments: Any, **named: Any) -> fx.Proxy:
        return tracer.create_proxy("call_function", function, arguments, named, name="draw")

    with ExitStack() as stack:
        for module, name in ((module, name) for module, names in RANDOM_FUNCTIONS for name in names):
            stack.callback(setattr, module, name, getattr(module, name))
            setattr(module, name, partial(recorded, getattr(module, name)))
        yield


@contextmanager
def _record_type_checks(tracer: _Tracer, modules: Sequence[nn.Module]) -> Iterator[None]:
    """Record `torch.is_tensor`, and `isinstance` in these modules' files, as questions about the real value."""

    def is_instance(value: Any, kind: Any = Tensor) -> bool:
        if not isinstance(value, fx.Proxy):
            return isinstance(value, kind)

        def has_type(given: Any) -> bool:
            return isinstance(given, kind)

        return bool(tracer.create_proxy("call_function", has_type, (value,), {}))

    with ExitStack() as stack:
        stack.callback(setattr, torch, "is_tensor", torch.is_tensor)
        torch.is_tensor = is_instance
        for module in modules:
            names = getattr(inspect.unwrap(module.forward), "__globals__", {})
            if "isinstance" not in names and not names.get("__name__", "").startswith("torch."):
                names["isinstance"] = is_instance
                stack.callback(names.pop, "isinstance")
        yield


class _Tracer(fx.Tracer):
    """Records the calls of modules. Of a module that contains a cut, it records what happens inside instead.

    Questions get the `given` answers, then guessed ones; with `assume_true`, conditions are guessed to be true.
    """

    def __init__(self, cuts: Sequence[str], given: Answers, assume_true: bool) -> None:
        super().__init__()
        self.opened = {f"model.{name}".rstrip(".") for name in _list_ancestors(cuts)}
        self.given = given
        self.assume_true = assume_true
        self.answers: list[Any] = []

    def is_leaf_module(self, m: nn.Module, module_qualified_name: str) -> bool:
        return module_qualified_name not in self.opened

    def proxy(self, node: fx.Node) -> fx.Proxy:
        return _Proxy(node, self)

    def create_node(self, *arguments: Any, **named: Any) -> fx.Node:
        node = super().create_node(*arguments, **named)
        node.meta["no_grad"] = not torch.is_grad_enabled()
        node.meta["checkpointed"] = node.op == "call_module" and _is_checkpointed()
        if _is_under_autocast():
            kinds = ("cpu", "cuda", "mps", "xpu")
            node.meta["autocast"] = {k: (torch.get_autocast_dtype(k), torch.is_autocast_enabled(k)) for k in kinds}
        return node

    def ask(self, question: Callable[[Any], Any], value: fx.Proxy) -> Any:
        """Record the node `question(value)`, and return its given or guessed answer."""
        place = len(self.answers)
        if place > len(self.given) + (MAX_TRUE_GUESSES if self.assume_true else MAX_GUESSES):
            raise RuntimeError("a loop does not end")
        guess = self.assume_true if question is bool else GUESSES[question][0]
        self.answers.append(self.given[place] if place < len(self.given) else guess)
        self.create_proxy("call_function", question, (value,), {}).node.meta["answer"] = self.answers[-1]
        return self.answers[-1]

    def to_bool(self, obj: fx.Proxy) -> Any:
        return self.ask(bool, obj)

    def iter(self, obj: fx.Proxy) -> Iterator[fx.Proxy]:
        return iter([obj[index] for index in range(len(obj))])


def _is_checkpointed() -> bool:
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals.get("__name__") != "torch.utils.checkpoint":
        frame = frame.f_back
    return frame is not None


def _is_under_autocast() -> bool:
    """Return whether a `torch.autocast` is open, even one that is not enabled."""
    torch.autocast_increment_nesting()
    return bool(torch.autocast_decrement_nesting())


class _Proxy(fx.Proxy):
    """Stands in for a value while a `forward` is recorded."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # NumPy and others look for their protocols
            raise AttributeError(name)
        return _Attribute(self, name)

    def __len__(self) -> Any:
        return self.tracer.ask(len, self)

    def __int__(self) -> Any:
        return self.tracer.ask(int, self)

    def __index__(self) -> Any:
        return self.tracer.ask(operator.index, self)

    def __float__(self) -> Any:
        return self.tracer.ask(float, self)


class _Attribute(_Proxy, Attribute):
    """Stands in for an attribute or method of a value."""

    __init__ = Attribute.__init__
    __call__ = Attribute.__call__


def _record_operator(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *values: values[0].tracer.create_proxy("call_function", function, values, {})


for _function in (*IN_PLACE, operator.setitem):
    setattr(_Proxy, f"__{_function.__name__}__", _record_operator(_function))


class _RecordOperations(TorchFunctionMode):
    """Records the operations of torch that get no stand-in: those on buffers and constants, and new tensors."""

    def __init__(self, tracer: _Tracer) -> None:
        super().__init__()
        self.tracer = tracer

    def __torch_function__(self, function: Any, types: Any, arguments: Any = (), named: Any = None) -> Any:
        named = named or {}
        name = getattr(function, "__name__", "")
        is_method = bool(arguments) and isinstance(arguments[0], Tensor) and getattr(Tensor, name, None) is function
        kind = ("call_method", name) if is_method else ("call_function", function)
        record = partial(self.tracer.create_proxy, *kind, tuple(arguments), named)
        if is_method and changes_in_place(name):
            record()
            return arguments[0]  # `self.buffer += 1` assigns this to the buffer
        if name in CONVERSIONS:
            return self.tracer.ask(CONVERSIONS[name], arguments[0])
        values: list[Any] = []
        fx.node.map_aggregate((arguments, named), values.append)
        if any(isinstance(value, fx.Proxy) for value in values):
            return record()
        result = function(*arguments, **named)
        return record() if name == "item" or (isinstance(result, Tensor) and name != "__get__") else result
