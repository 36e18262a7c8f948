"""Lets users' code run out of stack at the same depth on every citizen.

How deep a citizen's own stack is depends on the caller that delivers an entry, and on whether the
entry is applied from the log or from a journal. So a call that runs out of stack is repeated on a
new stack, with more room than any citizen has. Only its result there counts.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

_T = TypeVar("_T")

_EXTRA_FRAMES = 200
"""How many frames a new stack has above its caller's limit. Python has one limit for the whole
process, so meanwhile the other threads have them, too."""

_limits: list[int] = []  # the process's own limit, then those of the larger stacks in use
_limits_lock = threading.Lock()
_this_thread = threading.local()  # has a `limit` on a larger stack


def ran_out_of_stack(error: BaseException) -> bool:
    """Whether the error is a `RecursionError`, or was caused by one."""
    pending, seen = [error], {id(error)}
    while pending:
        error = pending.pop()
        if isinstance(error, RecursionError):
            return True
        for cause in (error.__cause__, error.__context__):
            if cause is not None and id(cause) not in seen:
                seen.add(id(cause))
                pending.append(cause)
    return False


def on_larger_stack(work: Callable[[], _T]) -> _T:
    """Run `work` on a new stack, and return its result. Nested calls get still more room."""
    with _limits_lock:
        if not _limits:
            _limits.append(sys.getrecursionlimit())
        limit = getattr(_this_thread, "limit", _limits[0]) + _EXTRA_FRAMES
        _limits.append(limit)
        sys.setrecursionlimit(max(_limits))
    try:
        # An executor would refuse the work once the main thread has ended.
        outcome = Future[_T]()
        thread = threading.Thread(
            target=_run, args=(work, limit, outcome), name="larger stack", daemon=True
        )
        thread.start()
        try:
            thread.join()
            return outcome.result()
        finally:
            del outcome  # the traceback of its error leads to this frame
    finally:
        with _limits_lock:
            _limits.remove(limit)
            sys.setrecursionlimit(max(_limits))
            if len(_limits) == 1:
                _limits.clear()


def _run(work: Callable[[], _T], limit: int, outcome: Future[_T]) -> None:
    _this_thread.limit = limit
    try:
        outcome.set_result(work())
    except BaseException as error:  # noqa: BLE001 - the caller raises it
        outcome.set_exception(error)
        del outcome  # the error's traceback leads to this frame


def retry_on_recursion_error(work: Callable[[], _T]) -> _T:
    """Run `work` on this stack, or, if that runs out, again on a larger one. Returns its result."""
    try:
        return work()
    except BaseException as error:
        if not ran_out_of_stack(error):
            raise
    return on_larger_stack(work)
