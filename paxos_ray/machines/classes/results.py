"""Turns what a user's method returned or raised into a reply, and back at the caller."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import ItemsView, Iterator, KeysView, ValuesView
from contextlib import contextmanager
from contextvars import ContextVar
from types import TracebackType
from typing import Any, Final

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
from paxos_ray.machines.pickling.by_value import pack
from paxos_ray.machines.pickling.changed_classes import unpack_result
from paxos_ray.machines.pickling.exceptions import pack_raised, raised_here, reduction, text_of
from paxos_ray.machines.pickling.result_size import result_size
from paxos_ray.machines.pickling.structural_digest import structural_digest
from paxos_ray.machines.replica.event_buffer import heft_of
from paxos_ray.machines.replies import ERROR, RAISED, RESULT, Reply
from paxos_ray.machines.values.scalar_types import ATOMS

_MOST_TEXT = 8_192


BOUNDED: Final = 3
"""From this feature level on (see `level`), a call whose answer is too large is undone."""

ANSWER_BYTES = 32 << 20
"""The largest answer of a call that changes something: every citizen keeps it until the caller has
it. It must be the same on all citizens, so it is not a setting."""


class Refused(Exception):
    """An error of this package, raised where a user's code may raise its own."""

    def __init__(self, why: MachineError) -> None:
        super().__init__(str(why))
        self.why = why


def check_answer(value: Any, level: int) -> None:
    """Raises `TooLarge` if a call that changes something must not return `value` at this feature
    level; the call is then undone. Shared parts count each time they occur, as citizens may differ
    in what is shared."""
    if level >= BOUNDED and heft_of(value, ANSWER_BYTES) > ANSWER_BYTES:
        raise TooLarge(
            f"the call was undone: its answer has more than {ANSWER_BYTES >> 20} MiB. Make the "
            "change first, then read the answer in parts, with queries"
        )


_unlikened: ContextVar[bool] = ContextVar("paxos_ray unlikened", default=False)


@contextmanager
def without_digests() -> Iterator[None]:
    """Within this, the results of queries get no digest. Making it takes ten times as long as
    pickling, and only a comparison of several citizens' answers needs it."""
    token = _unlikened.set(True)
    try:
        yield
    finally:
        _unlikened.reset(token)


def returned(value: Any) -> Reply:
    """The reply for the value that a method returned. Raises `Refused` if it cannot be pickled, or
    is too large for a call that changes something."""
    keyed = False
    try:
        present = context()
        if isinstance(present, Context):  # otherwise the call is a query
            keyed = present.keyed
            check_answer(value, present.level)
    except NoContext:
        pass
    except TooLarge as error:
        raise Refused(error) from None
    if type(value) in ATOMS and not keyed:
        return Reply(RESULT, (structural_digest(value), pickle.dumps(value, protocol=5)))
    try:
        alike = b"" if _unlikened.get() else structural_digest(value)
        result = alike, pack(value, reduce=reduction)
        return Reply(RESULT, (*result, result_size(value)) if keyed else result)
    except BaseException as error:  # noqa: BLE001 - pickling can raise nearly anything
        why = f"the result could not be pickled: {format_error(error)}"
        if isinstance(value, Iterator | KeysView | ValuesView | ItemsView):
            why += "; return a list of it"
        raise Refused(OperationFailed(why)) from None


def raised(error: BaseException) -> Reply:
    """The reply for an exception that a method raised. Its traceback and text may differ by
    citizen, but not its type."""
    name, packed = type(error).__qualname__, pack_raised(error)
    lines = traceback.format_exception(type(error), error, _inner(error.__traceback__))
    told = "".join(lines)[-_MOST_TEXT:]
    return Reply(RAISED, (structural_digest(name), name, text_of(error)[:_MOST_TEXT], told, packed))


def value_of(reply: Reply) -> Any:
    """The value for the caller. Raises what the method or the object raised, and `OperationFailed`
    if the result cannot be unpickled here."""
    status, value = reply
    if status is RAISED:
        raise _error_of(*value)
    if status is ERROR:
        raise from_reply(value)
    if status is not RESULT:
        return value
    try:
        return unpack_result(value[1])
    except BaseException as error:  # unpickling can raise anything, also while its text is made
        why = (
            f"the call has succeeded, but its result cannot be read here: "
            f"{format_error(error)}. Perhaps "
            "this program has older classes than the object"
        )
        raise OperationFailed(why) from error


def failure_of(reply: Reply) -> str:
    """What a log says of a call that has failed: with its traceback if the method has raised."""
    if reply.status is RAISED:
        return str(reply.value[3]).strip()
    return ": ".join(reply.value)


def _error_of(_: bytes, name: str, text: str, trace: str, packed: bytes) -> Exception:
    here = raised_here(packed) if packed else None
    if here is None:
        here = OperationFailed(f"{name}: {text}")
    here.__cause__ = RemoteTraceback(trace)
    return here


def _inner(trace: TracebackType | None) -> TracebackType | None:
    """The traceback without the frames of this package, which do not help the reader."""
    own = "paxos_ray.machines."
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(own):
        trace = trace.tb_next
    return trace
