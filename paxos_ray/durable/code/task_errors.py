"""The errors of Ray's tasks, and of the methods of its actors, in steps.

Ray raises an instance of both `RayTaskError` and the class of the task's own exception, its
*cause*. That combined class is made on the spot. So a journal has the cause and `TASK_MARK`, and
the classes are combined again for the workflow's method.
"""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module
from types import new_class
from typing import Any, Final

from paxos_ray.machines.errors import NoContext
from paxos_ray.machines.pickling.exceptions import view_as

TASK_MARK: Final = b"RayTaskError"
"""Follows the pickle of a cause in an entry, where pickle ignores it. An error without it is
replayed as the method has first got it: as the mere cause."""

_MODULE: Final = "ray.exceptions"
_NAME: Final = "RayTaskError"

_NO_CONTEXT: Final = (
    "a Ray task or the method of a Ray actor has no context(). Pass it what it needs as arguments, "
    "or run a plain function on the cluster, with the step's context: "
    "step.options(detached=True, ray_options=...)(function)"
)


def cause_of(error: Any) -> BaseException | None:
    """The cause of a `RayTaskError`; None for any other error. If the task has asked for a context,
    both get advice."""
    if not type(error).__name__.startswith(_NAME):
        return None
    cause: BaseException = getattr(error, "cause", error)
    if type(cause) is NoContext and str(cause).startswith("context() can only be called"):
        error.__notes__ = [_NO_CONTEXT]
        return NoContext(_NO_CONTEXT)
    return cause


def as_task_error(cause: Any) -> Any:
    """An error that is also a `RayTaskError`. Unlike Ray's, it has the `args` and the text of its
    cause, and is pickled as that."""
    kind = type(cause)
    with suppress(Exception):  # a user's metaclass may refuse the class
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
        """Does nothing: a user's class may register or refuse its subclasses."""
