"""Makes user code hit the recursion limit at the same depth on every citizen.

A citizen's stack depth depends on which caller delivers an entry, and on whether the entry comes
from the log or a journal. A call that overflows the stack is therefore retried on a fresh stack
with more headroom than any citizen has. Only the result of that retry counts.
"""

import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future

from paxos_ray.system.fork_safety import module_lock

_EXTRA_FRAMES = 200
"""How many frames a new stack gets beyond its caller's limit.

Python's recursion limit is process-wide, so other threads temporarily get them too.
"""

_limits: list[int] = []  # the original limit, then the limit of each larger stack in use
_limits_lock = module_lock(globals(), "_limits_lock", threading.Lock)
_this_thread = threading.local()  # `limit` is set in threads with a larger stack


def ran_out_of_stack(error: BaseException) -> bool:
    """Return whether the error is, or was caused by, a `RecursionError`."""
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


def on_larger_stack[T](work: Callable[[], T]) -> T:
    """Run `work` on a new stack and return its result. Nested calls get more headroom."""
    with _limits_lock:
        if not _limits:
            _limits.append(sys.getrecursionlimit())
        limit = getattr(_this_thread, "limit", _limits[0]) + _EXTRA_FRAMES
        _limits.append(limit)
        sys.setrecursionlimit(max(_limits))
    try:
        # An executor would reject the work once the main thread has exited.
        outcome = Future[T]()
        thread = threading.Thread(
            target=_run, args=(work, limit, outcome), name="larger stack", daemon=True
        )
        thread.start()
        try:
            thread.join()
            return outcome.result()
        finally:
            del outcome  # the error's traceback references this frame
    finally:
        with _limits_lock:
            _limits.remove(limit)
            sys.setrecursionlimit(max(_limits))
            if len(_limits) == 1:
                _limits.clear()


def _run[T](work: Callable[[], T], limit: int, outcome: Future[T]) -> None:
    _this_thread.limit = limit
    try:
        outcome.set_result(work())
    except BaseException as error:  # noqa: BLE001 - the caller raises it
        outcome.set_exception(error)
        del outcome  # the error's traceback references this frame


def retry_on_recursion_error[T](work: Callable[[], T]) -> T:
    """Return the result of `work`, retrying on a larger stack if it overflows this one."""
    try:
        return work()
    except BaseException as error:
        if not ran_out_of_stack(error):
            raise
    return on_larger_stack(work)
