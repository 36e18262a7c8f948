"""Handles errors from Ray tasks and Ray actor methods in steps.

Ray raises an exception that is an instance of both `RayTaskError` and the class of the task's own
exception, the *cause*. Because that combined class is created dynamically, the journal stores the
cause and `TASK_MARK`, and the classes are recombined for the workflow method.
"""

from contextlib import suppress
from importlib import import_module
from types import new_class
from typing import Any, Final

from paxos_ray.machines.errors import NoContext
from paxos_ray.machines.pickling.exceptions import view_as

TASK_MARK: Final = b"RayTaskError"
"""A marker appended to a pickled cause in a journal entry, where pickle ignores it.

An error without the marker is replayed as the method originally saw it: as the bare cause.
"""

_MODULE: Final = "ray.exceptions"
_NAME: Final = "RayTaskError"

_NO_CONTEXT: Final = (
    "a Ray task or the method of a Ray actor has no context(). Pass it what it needs as arguments, "
    "or run a plain function on the cluster, with the step's context: "
    "step.options(detached=True, ray_options=...)(function)"
)


def cause_of(error: Any) -> BaseException | None:
    """Return the cause of a `RayTaskError`, or None for any other error.

    If the task asked for a context, adds advice to both the error and its cause.
    """
    if not type(error).__name__.startswith(_NAME):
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
        task_error = getattr(import_module(_MODULE), _NAME)
        bases = (task_error,) if issubclass(task_error, kind) else (kind, task_error)
        names = {
            "__module__": kind.__module__,
            "__qualname__": f"{_NAME}({kind.__qualname__})",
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
