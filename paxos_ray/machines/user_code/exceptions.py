"""Pickles exceptions that plain pickling would alter or fail to restore.

Pickle restores an exception by calling its class with `args`. If the class has a custom constructor
that sets different `args`, the call fails or changes them. Such an exception is rebuilt for the
caller without running its constructor. The result is an instance of both the original class and
`OperationFailed`, which programs written for earlier versions expect.

For a failed Ray task or Ray actor method, Ray raises an instance of both `RayTaskError` and the
class of the original exception, the *cause*. Because that combined class is created dynamically, a
run's journal stores the cause and `TASK_MARK`, and the classes are recombined for the workflow.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from types import new_class
from typing import Any, Final, Self

from paxos_ray.machines.errors import NoContext, OperationFailed, format_error
from paxos_ray.machines.user_code.by_value import pack, unpack
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.user_code.reductions.common import (
    HEAP_TYPE,
    Reduced,
    members_of,
    new_exception,
    set_members,
)
from paxos_ray.machines.user_code.reductions.http_credentials import Redactor
from paxos_ray.machines.values.reprs import safe_repr
from paxos_ray.released_names import keep_names

_TEXT = "__paxos_text__"
_CHANGED = "__paxos_changed__"
"""Marks an exception that plain pickling would have altered."""

_ENDS_PROCESS = (SystemExit, KeyboardInterrupt, GeneratorExit, asyncio.CancelledError)
"""Exceptions that would stop the caller's process or task. It gets a plain `OperationFailed`."""
TASK_MARK: Final = b"RayTaskError"
"""A marker appended to a pickled cause in a journal entry, where pickle ignores it.

An error without the marker is replayed as the method originally saw it: as the bare cause.
"""

_RAY_MODULE: Final = "ray.exceptions"
_TASK_ERROR: Final = "RayTaskError"

_NO_CONTEXT: Final = (
    "a Ray task or the method of a Ray actor has no context(). Pass it what it needs as arguments, "
    "or run a plain function on the cluster, with the step's context: "
    "step.options(detached=True, ray_options=...)(function)"
)


def pack_raised(error: BaseException) -> bytes:
    """Pickle an exception for the caller's `raised_here`, without any HTTP credentials.

    Returns empty bytes if the exception cannot be sent. Earlier versions of this package can still
    read the pickle, but raise a plain `OperationFailed` if calling the class fails.
    """
    if isinstance(error, _ENDS_PROCESS):
        return b""
    try:
        error = Redactor(error).error()
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        return b""
    with suppress(BaseException):  # pickling can raise nearly anything
        if isinstance(error, Exception) and _survives_pickling(error):
            str(error)  # if this raises, the exception is given a message below
            return _checked(pack(error))
    with suppress(BaseException):
        make, arguments, *states = _special_reduction(error)
        marked = Reduced(make, arguments, *({**state, _CHANGED: True} for state in states))
        return _checked(pack(marked, reduce=reduction))
    return b""


def _checked(packed: bytes) -> bytes:
    """Return the bytes unchanged, or raise if they cannot be unpickled."""
    unpack(packed)
    return packed


def raised_here(packed: bytes, load: Callable[[bytes], Any] = unpack) -> Exception | None:
    """Restore an exception from `pack_raised` for raising, or return None if `load` fails."""
    try:
        error = load(packed)
        if vars(error).pop(_CHANGED, False):
            error = _remade(type(error), *_state(error))
    except BaseException:  # noqa: BLE001 - the class may be missing here, or raise anything
        return None
    return error if isinstance(error, Exception) else None


def reduction(value: Any) -> tuple[Any, ...] | None:
    """Reduce an exception, in the format of `object.__reduce__`.

    Returns None if plain pickling handles it correctly or the value is not an exception.
    """
    if not isinstance(value, BaseException):
        return None
    error = Redactor(value).error()
    if not _survives_pickling(error):
        return _special_reduction(error)
    return None if error is value else tuple(error.__reduce_ex__(5))


def _special_reduction(error: BaseException) -> tuple[Any, ...]:
    """Reduce an exception that plain pickling would alter."""
    if _round_trip(error) is None:
        return _remade, (type(error), *_portable(error))
    return _corrected(error)


def _round_trip(error: BaseException) -> BaseException | None:
    """Pickle and unpickle the exception, or return None if that fails."""
    try:
        copy = unpack(pack(error))
    except BaseException:  # noqa: BLE001 - the constructor may get the wrong arguments
        return None
    return copy if isinstance(copy, BaseException) else None


def _survives_pickling(error: BaseException) -> bool:
    """Return whether pickle restores an error faithfully.

    The copy must have the same `args` and attributes, unless the class customizes its pickling.
    """
    namespaces = [vars(cls) for cls in type(error).__mro__ if cls.__flags__ & HEAP_TYPE]
    if not any(
        name in names for names in namespaces for name in ("__init__", "__new__", "__slots__")
    ):
        return True  # the fast path for most exceptions
    copy = _round_trip(error)
    if copy is None or any(
        "__reduce__" in names or "__reduce_ex__" in names for names in namespaces
    ):
        return copy is not None
    try:
        return structural_digest(_own_state(error)) == structural_digest(_own_state(copy))
    except Exception:  # noqa: BLE001 - it can be pickled, but not compared
        return True


def _own_state(error: BaseException) -> Any:
    """Return an error's `args` and attributes.

    Omits the `name` of an `AttributeError`, which pickle drops.
    """
    members = members_of(error)
    members.pop("name", None)
    return error.args, vars(error), members


def _corrected(error: BaseException) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the default reduction, extended to undo the constructor's changes.

    It resets `args` and the attributes outside `__dict__` after construction.
    """
    padded: tuple[Any, ...] = (*error.__reduce_ex__(5), None)
    make, arguments, state = padded[:3]
    return make, arguments, {**(state or {}), **members_of(error), "args": error.args}


State = tuple[tuple[Any, ...], str, dict[str, Any], dict[str, Any]]
"""An exception's `args`, message, `__dict__` and `members_of`."""


def _state(error: BaseException) -> State:
    return error.args, text_of(error), dict(vars(error)), members_of(error)


def _portable(error: BaseException) -> State:
    """Return the state without unpicklable values. In `args`, their `repr` replaces them."""
    args, text, attributes, members = _state(error)
    args = tuple(arg if _can_pickle(arg) else safe_repr(arg) for arg in args)
    return args, text, _picklable(attributes), _picklable(members)


def _picklable(attributes: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if _can_pickle(value)}


def _can_pickle(value: Any) -> bool:
    try:
        unpack(pack(value, reduce=reduction))
    except BaseException:  # noqa: BLE001 - pickling can raise almost anything
        return False
    return True


def text_of(error: BaseException) -> str:
    """Return an exception's message, even if a user-defined `__str__` raises."""
    try:
        return str(error)
    except BaseException:  # noqa: BLE001 - a user's class
        return format_error(error)


def _remade(
    cls: type[BaseException],
    args: tuple[Any, ...],
    text: str,
    attributes: dict[str, Any],
    members: dict[str, Any],
) -> BaseException:
    """Rebuild an exception from its state without calling its constructor.

    The result is an instance of both `cls` and `OperationFailed`. Pickles refer to this function by
    name.
    """
    kind: Any = cls
    error = new_exception(_combined_class(kind), args)
    error.args = args
    vars(error).update(attributes)
    set_members(error, members)
    with suppress(BaseException):  # the class may need an attribute that could not be pickled
        if str(error) == text:
            return error
    vars(error)[_TEXT] = text
    return error


def view_as(cls: type[BaseException], error: BaseException) -> BaseException:
    """View an error as an instance of the subclass `cls`. The two share their attributes."""
    view = new_exception(cls, error.args)
    view.__dict__ = vars(error)
    set_members(view, {**members_of(error), "args": error.args})
    return view


class _AlsoOperationFailed:
    """The first base of the classes that combine a user's exception with `OperationFailed`."""

    __slots__ = ()

    def __new__(cls, *args: Any, **_: Any) -> Self:
        """Support Ray, which subclasses an exception's class and calls it with the exception."""
        return new_exception(cls, args)  # type: ignore[arg-type, return-value]

    def __init_subclass__(cls, **_: Any) -> None:
        """Do nothing, in case a user's class registers its subclasses."""

    def __reduce__(self) -> tuple[Any, ...]:
        error: Any = self
        args, text, attributes, members = _state(error)
        attributes.pop(_TEXT, None)
        return _remade, (error.__paxos_class__, args, text, attributes, members)

    def __str__(self) -> str:
        text: str | None = vars(self).get(_TEXT)
        return super().__str__() if text is None else text


@lru_cache(maxsize=256)
def _combined_class(cls: Any) -> type[BaseException]:
    """Create a subclass of `cls` and `OperationFailed` with the same name as `cls`."""
    bases = (OperationFailed,) if issubclass(OperationFailed, cls) else (cls, OperationFailed)
    names = {
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__doc__": cls.__doc__,
        "__paxos_class__": cls,
    }
    combined: type[BaseException] = new_class(
        cls.__name__,
        (_AlsoOperationFailed, *bases),
        exec_body=lambda namespace: namespace.update(names),
    )
    return combined


def cause_of(error: Any) -> BaseException | None:
    """Return the cause of a `RayTaskError`, or None for any other error.

    If the task asked for a context, adds advice to both the error and its cause.
    """
    if not type(error).__name__.startswith(_TASK_ERROR):
        return None
    cause: BaseException = getattr(error, "cause", error)
    if type(cause) is NoContext and str(cause).startswith("context() can only be called"):
        error.__notes__ = [_NO_CONTEXT]
        return NoContext(_NO_CONTEXT)
    return cause


def as_task_error(cause: Any) -> Any:
    """Return `cause` as an error that is also a `RayTaskError`.

    Unlike Ray's version, it keeps the cause's `args` and message and pickles as the cause.
    """
    kind = type(cause)
    with suppress(Exception):  # a user metaclass may reject the class
        task_error = getattr(import_module(_RAY_MODULE), _TASK_ERROR)
        bases = (task_error,) if issubclass(task_error, kind) else (kind, task_error)
        names = {
            "__module__": kind.__module__,
            "__qualname__": f"{_TASK_ERROR}({kind.__qualname__})",
            "__str__": lambda _: str(cause),
            "__reduce_ex__": lambda _, protocol: cause.__reduce_ex__(protocol),
        }
        if not hasattr(cause, "cause"):
            names["cause"] = cause
        combined = new_class(
            kind.__name__,
            (_Unregistered, *bases),
            exec_body=lambda namespace: namespace.update(names),
        )
        return view_as(combined, cause)
    return cause


class _Unregistered:
    __slots__ = ()

    def __init_subclass__(cls, **_: Any) -> None:
        """Do nothing, bypassing user hooks that register or reject subclasses."""


keep_names(__name__)
