"""Lets users' code run out of stack at the same depth on every citizen.

How deep a citizen's own stack is depends on what delivers an entry, and on whether the entry is
applied from the log or from a journal. So a call that runs out of stack is repeated on a new stack,
with more room than any citizen has. Only its result there counts.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

_T = TypeVar("_T")

_MORE = 200
"""How many frames a new stack has above this process's limit. Meanwhile the other threads have that
limit, too."""


def ran_out(error: BaseException) -> bool:
    """Whether the error is a `RecursionError`, or was caused by one."""
    pending, seen = [error], {id(error)}
    while pending:
        one = pending.pop()
        if isinstance(one, RecursionError):
            return True
        for cause in (one.__cause__, one.__context__):
            if cause is not None and id(cause) not in seen:
                seen.add(id(cause))
                pending.append(cause)
    return False


def on_larger_stack(work: Callable[[], _T]) -> _T:
    """Return what `work` returns on a new stack. Nested calls get still more room."""
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(limit + _MORE)
    try:
        with ThreadPoolExecutor(1, "room") as thread:
            return thread.submit(work).result()
    finally:
        sys.setrecursionlimit(limit)


def retry_on_recursion_error(work: Callable[[], _T]) -> _T:
    """Return what `work` returns on this stack, or, if that runs out, on a new one. It may run
    twice."""
    try:
        return work()
    except BaseException as error:
        if not ran_out(error):
            raise
    return on_larger_stack(work)
