"""The one way to block a caller's thread for an unknown time.

A Ray task that blocks in an ordinary lock keeps its CPU and cannot be cancelled, so a worker that
runs tasks replaces `wait` (see `transport.task_waits`). It also replaces `watched`, which wraps the
waits of a caller's coroutines. Always call them as `blocking.wait` and `blocking.watched`.
"""

import operator
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

type Attempt = Callable[[float | None], bool]
"""Waits up to the given seconds (None: forever), and returns whether the wait is over."""

wait: Callable[[Attempt, float | None], bool] = operator.call
"""Repeat an attempt until it returns True or the timeout expires, and return its last result."""


def watched[T](work: Awaitable[T]) -> Awaitable[T]:
    """Return what a coroutine should await in order to wait for `work`."""
    return work


def sleep(seconds: float) -> None:
    """Pause between two attempts of a polling loop."""
    wait(_pause, seconds)


def result[T](future: Future[T], timeout_s: float | None) -> T:
    """Return a future's result, like `Future.result`."""
    if wait is operator.call:
        return future.result(timeout_s)
    finishes(future, timeout_s)
    return future.result(0)


def finishes(future: Future[Any], timeout_s: float | None) -> bool:
    """Wait for a future, and return whether it finished in time."""
    return wait(partial(_finishes, future), timeout_s)


def _pause(seconds: float | None) -> bool:
    assert seconds is not None
    time.sleep(seconds)
    return False


def _finishes(future: Future[Any], limit_s: float | None) -> bool:
    try:
        future.exception(limit_s)
    except TimeoutError:
        return False
    return True
