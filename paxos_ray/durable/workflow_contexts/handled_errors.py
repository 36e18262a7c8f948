"""Finds the exception that a step is handling, even in a thread that works for its handler."""

import sys
import threading
from collections.abc import Callable
from typing import Any

_inherited = threading.local()


def handled_error(step_thread: int | None) -> BaseException | None:
    """Return the exception that this thread handles, or else the code that it works for.

    `step_thread` runs the step's function, unless that is a coroutine.
    """
    error = sys.exception() or getattr(_inherited, "error", None)
    if error is None and step_thread is not None and step_thread != threading.get_ident():
        return sys._current_exceptions().get(step_thread)  # noqa: SLF001 - it is documented
    return error


def call_for_handler(
    error: BaseException, function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Call a function that a coroutine passed to this thread while it was handling `error`."""
    _inherited.error = error
    try:
        return function(*args, **kwargs)
    finally:
        del _inherited.error
