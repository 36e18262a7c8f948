"""Detects when a coroutine stops waiting for a Ray task.

Ray does not cancel a task when a wait for its ObjectRef is cancelled, and offers no hook for it.
However, each wait passes a future with an `object_ref` attribute to `asyncio.wrap_future`, which
asks the loop to create another future.
"""

import asyncio
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

_WRAP_FUTURE: Final = asyncio.wrap_future.__code__


def report_cancelled_waits(loop: asyncio.AbstractEventLoop, report: Callable[[Any], None]) -> None:
    """Arrange to call `report` with each ObjectRef whose wait is cancelled in this loop.

    The callback runs with the waiting task's context variables, before that task resumes.
    """
    create_plain_future = loop.create_future

    def on_done(reference: Any, future: asyncio.Future[Any]) -> None:
        if future.cancelled():
            report(reference)

    def create_future() -> asyncio.Future[Any]:
        future = create_plain_future()
        caller = sys._getframe(1)  # noqa: SLF001 - documented
        if caller.f_code is _WRAP_FUTURE:
            reference = getattr(caller.f_locals.get("future"), "object_ref", None)
            if reference is not None:
                future.add_done_callback(partial(on_done, reference))
        return future

    loop.create_future = create_future  # type: ignore[method-assign]
