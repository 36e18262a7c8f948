"""Detects whether a web server is still finishing its requests.

A stopping server closes its application's clients only after the last request, so until then, a
step's failure is genuine. ASGI offers no way to ask, but every request awaits a coroutine that has
the request's `scope`. If this finds none, failures are merely held for longer.
"""

import asyncio
from typing import Any


def has_open_request(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a task in this loop is serving a request. Can be called from any thread."""
    return any(_serves_request(task.get_coro()) for task in asyncio.all_tasks(loop))


def _serves_request(coroutine: Any) -> bool:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if "scope" in frame.f_code.co_varnames + frame.f_code.co_cellvars:
            scope = frame.f_locals.get("scope")
            if isinstance(scope, dict) and scope.get("type") in ("http", "websocket"):
                return True
        coroutine = coroutine.cr_await
    return False
