"""Converts a user method's result or exception to a reply, and back again for the caller."""

import logging
import pickle
import traceback
from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from contextlib import AbstractContextManager
from contextvars import ContextVar
from types import TracebackType
from typing import Any

from paxos_ray.machines.context import Context, context
from paxos_ray.machines.errors import (
    MachineError,
    NoContext,
    OperationFailed,
    RemoteTraceback,
    TooLarge,
    format_error,
    from_reply,
)
from paxos_ray.machines.replies import ERROR, RAISED, RESULT, Reply
from paxos_ray.machines.user_code.applications import with_ordinary_names
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.changed_classes import receiver, unpack_result
from paxos_ray.machines.user_code.digests.structural_digest import result_size, structural_digest
from paxos_ray.machines.user_code.exceptions import pack_raised, raised_here, reduction, text_of
from paxos_ray.machines.user_code.reductions.http_credentials import Redactor
from paxos_ray.machines.values.limits import check_answer
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.machines.values.scalar_types import ATOMS

_MAX_TEXT_LENGTH = 8_192


log = logging.getLogger("paxos_ray")

unreported_errors: ContextVar[list[str] | None] = ContextVar("unreported_errors", default=None)
"""Collects errors from timers and hooks, which have no caller. By default, they are logged."""


def report_error(text: str) -> None:
    """Report an error from a timer or a hook."""
    text = escaped_lines(text)
    errors = unreported_errors.get()
    if errors is None:
        log.warning(text)
    else:
        errors.append(text)


class Refused(Exception):
    """Wraps one of this package's errors in places where user code may also raise.

    This class's name can appear in the text of a reply.
    """

    def __init__(self, why: MachineError) -> None:
        super().__init__(str(why))
        self.why = why


_skip_digests: ContextVar[bool] = ContextVar("paxos_ray without_digests", default=False)


def without_digests() -> AbstractContextManager[object]:
    """Skip computing digests of query results inside the `with` block.

    A digest takes ten times as long as pickling, and is needed only to compare results from several
    citizens.
    """
    return _skip_digests.set(True)


def returned(value: Any) -> Reply:
    """Build the reply for a method's return value.

    Raises `Refused` if the value cannot be pickled or is too large to return from a write.
    """
    keyed = False
    try:
        current = context()
        if isinstance(current, Context):  # otherwise the call is a query
            keyed = current.keyed
            check_answer(value, current.level)
    except NoContext:
        pass
    except TooLarge as error:
        raise Refused(error) from None
    if type(value) in ATOMS and not keyed:
        return Reply(RESULT, (structural_digest(value), pickle.dumps(value, protocol=5)))
    try:
        digest = b"" if _skip_digests.get() else structural_digest(value)
        result = digest, pack(value, reduce=reduction)
        return Reply(RESULT, (*result, result_size(value)) if keyed else result)
    except BaseException as error:  # noqa: BLE001 - pickling can raise nearly anything
        why = f"the result could not be pickled: {format_error(error)}"
        if isinstance(value, Iterator | KeysView | ValuesView | ItemsView):
            why += "; return a list of it"
        raise Refused(OperationFailed(why)) from None


def raised(error: BaseException) -> Reply:
    """Build the reply for an exception that a method raised.

    The traceback and message may differ between citizens, but the type may not.
    """
    name, packed = type(error).__qualname__, pack_raised(error)
    lines = traceback.format_exception(type(error), error, _user_frames(error.__traceback__))
    redactor = Redactor(error)
    text = redactor.text(text_of(error))[:_MAX_TEXT_LENGTH]
    trace = redactor.text(with_ordinary_names("".join(lines)))[-_MAX_TEXT_LENGTH:]
    return Reply(RAISED, (structural_digest(name), name, text, trace, packed))


def value_of(reply: Reply) -> Any:
    """Return a reply's value to the caller, or raise the method's or object's error.

    Raises `OperationFailed` if the result cannot be unpickled in this process.
    """
    status, value = reply
    if status is RAISED:
        raise _error_of(*value)
    if status is ERROR:
        raise from_reply(value)
    if status is not RESULT:
        return value
    try:
        return unpack_result(value[1])
    except BaseException as error:  # unpickling can raise anything, as can formatting the error
        why = (
            f"the call succeeded, but its result cannot be read here: {format_error(error)}. This "
            "program's classes may be missing or older than the object's"
        )
        raise OperationFailed(why) from error


def failure_of(reply: Reply) -> str:
    """Return the log message for a failed call: the traceback, if the method raised."""
    if reply.status is RAISED:
        return str(reply.value[3]).strip()
    return ": ".join(reply.value)


def _error_of(_: bytes, name: str, text: str, trace: str, packed: bytes) -> Exception:
    code = receiver.get()
    error = raised_here(packed) if code is None else raised_here(packed, code.load)
    if error is None:
        error = OperationFailed(f"{name}: {text}")
    error.__cause__ = RemoteTraceback(trace)
    return error


def _user_frames(trace: TracebackType | None) -> TracebackType | None:
    """Strip this package's frames, which do not help the reader, from a traceback."""
    own = "paxos_ray.machines."
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(own):
        trace = trace.tb_next
    return trace
