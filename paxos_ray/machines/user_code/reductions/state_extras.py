"""Stores the *extras* that torch, pandas and NumPy omit from their pickles, such as gradients.

The pickles name only those libraries' own functions, so earlier releases load them too. This module
is imported only for a value that `may_have_extras`, and it never imports a library itself.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final
from weakref import WeakValueDictionary

from paxos_ray.machines.user_code.digests.array_contents import is_instance
from paxos_ray.machines.user_code.reductions.added_attributes import added_attributes
from paxos_ray.machines.values.scalar_types import ATOMS

_TENSOR: Final = "torch", "Tensor"
_OPTIMIZER: Final = "torch.optim", "Optimizer"
_FRAME: Final = "pandas.core.generic", "NDFrame"
_ARRAY: Final = "numpy", "ndarray"

_MAX_DEPTH: Final = 4  # of the containers in an extra attribute, which may form a cycle


def extras_of(value: Any) -> dict[str, Any]:
    """Return the attributes that are stored in addition to a value's own pickle."""
    if is_instance(value, *_TENSOR):
        return {"grad": value.grad} if _has_gradient(value) and _gradient_fits(value) else {}
    return {name: each for name, each in _omitted_attributes(value).items() if _is_data(each)}


class ExtrasReducer:
    """Reduces values that `may_have_extras`, and warns about the parts that cannot be stored."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        # An entry lasts as long as the pickler's memo refers to it.
        self._storages: WeakValueDictionary[object, Any] = WeakValueDictionary()

    def reduce(self, value: Any, stores_extras: bool) -> tuple[Any, ...] | None:
        """Return a value's reduction, or None for the default."""
        for part, advice in _losses(value):
            self._warn(
                f"actor state contains a `{type(value).__name__}` that loses {part} when the actor "
                f"is reloaded. {advice}"
            )
        extras = extras_of(value) if stores_extras else {}
        if is_instance(value, *_TENSOR):
            match value.__reduce_ex__(5):
                case make, arguments if extras:
                    return make, self._shared(arguments), value.grad, None, None, _GradientSetter()
                case make, arguments:
                    return make, self._shared(arguments)
        elif extras:
            match value.__reduce_ex__(5):
                case make, arguments, dict(state), *rest:
                    return make, arguments, extras | state, *rest
        return None

    def _shared(self, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Make views of one tensor use the same storage object, so that they load as views.

        Torch creates a new object for each tensor, which pickle then writes as a separate copy.
        """
        match arguments:
            # A subclass, or a tensor with attributes.
            case make, type() as cls, tuple(inner), attributes:
                return make, cls, self._shared(inner), attributes
        if not (arguments and sys.modules["torch"].is_storage(arguments[0])):
            return arguments
        storage, *rest = arguments
        memory = getattr(storage, "_untyped_storage", storage)  # `untyped()` logs a deprecation
        key = id(memory), getattr(storage, "dtype", None)
        return self._storages.setdefault(key, storage), *rest


class _GradientSetter:
    """Pickles as `torch.Tensor.grad.__set__`, without naming the private class that defines it."""

    def __init__(self, *names: str) -> None:
        self._names = names or ("grad", "__set__")

    def __call__(self) -> None:
        """Do nothing. Pickle requires a state setter to be callable."""

    def __reduce__(self) -> tuple[Any, ...]:
        *path, name = self._names
        return getattr, (_GradientSetter(*path) if path else sys.modules["torch"].Tensor, name)


def _has_gradient(tensor: Any) -> bool:
    return tensor.is_leaf and tensor.grad is not None  # for other tensors, reading `grad` warns


def _gradient_fits(tensor: Any) -> bool:
    """Return whether torch would accept the gradient on load. Assigning to `data` can break it."""
    grad = tensor.grad
    if tensor.is_nested or tensor.layout not in (grad.layout, sys.modules["torch"].strided):
        return False
    return bool(
        (grad.shape, grad.dtype, grad.device) == (tensor.shape, tensor.dtype, tensor.device)
    )


def _omitted_attributes(value: Any) -> dict[str, Any]:
    """Return the attributes that an optimizer or a frame omits, unless a subclass chose to."""
    cls: Any = type(value)
    if is_instance(value, *_OPTIMIZER):
        if cls.__getstate__ is not sys.modules["torch.optim"].Optimizer.__getstate__:
            return {}
        attributes = vars(value).copy()
        names = [name for name, each in attributes.items() if not name.endswith("_hooks") or each]
    elif is_instance(value, *_FRAME):
        if cls.__getstate__ is not sys.modules[_FRAME[0]].NDFrame.__getstate__:
            return {}
        attributes = vars(value).copy()
        names = [name for name in attributes if name[0] != "_"]
    else:
        return {}
    stored = value.__getstate__()
    # An attribute that shadows the class's is a cached accessor, or a scheduler's wrapper.
    return {name: attributes[name] for name in names if not (name in stored or hasattr(cls, name))}


def _is_data(value: Any, depth: int = _MAX_DEPTH) -> bool:
    """Return whether a value is known to pickle. No extra may make a state impossible to store."""
    if type(value) in (list, tuple, set, deque, dict):
        parts = value.items() if type(value) is dict else value
        return depth > 0 and all(_is_data(part, depth - 1) for part in parts)
    if is_instance(value, *_ARRAY) or is_instance(value, "numpy", "generic"):
        return not value.dtype.hasobject
    return type(value) in ATOMS or is_instance(value, *_TENSOR) or is_instance(value, *_OPTIMIZER)


def _losses(value: Any) -> Iterator[tuple[str, str]]:
    """Yield each part of a value that is not stored, with advice."""
    cls: Any = type(value)
    again = "Restore that at the start of each method that needs it"
    names = [name for name, each in _omitted_attributes(value).items() if not _is_data(each)]
    if is_instance(value, *_TENSOR):
        parameter = sys.modules["torch"].nn.Parameter
        if not value.is_leaf:
            yield (
                "its autograd graph",
                "Call backward() in the method that computes the tensor, and store its detach()",
            )
        if _has_gradient(value) and not _gradient_fits(value):
            yield "its gradient, which does not match its data,", "Set `grad` to None"
        if value._backward_hooks or getattr(value, "_post_accumulate_grad_hooks", None):  # noqa: SLF001
            yield "its hooks", "Register them in the method that calls backward(), then remove them"
        if cls is not parameter and cls.__reduce_ex__ is parameter.__reduce_ex__:
            yield "its class", "Give the class a __reduce_ex__"
    elif is_instance(value, "numpy", "memmap"):
        if value.filename:
            yield "its connection to its file", "Open it in a @paxos_ray.transient attribute"
    elif is_instance(value, "numpy.ma", "MaskedArray"):
        if value.hardmask:
            yield "its hard mask", again
    elif is_instance(value, *_ARRAY):
        array = sys.modules["numpy"].ndarray
        if cls.__reduce__ is array.__reduce__ and cls.__reduce_ex__ is array.__reduce_ex__:
            names = [name for name in getattr(value, "__dict__", {}).copy() if name[0] != "_"]
    for name in names:
        if name not in added_attributes(value):
            yield f"its attribute `{name}`", again
