"""Treats each method and step as Django's own server treats a request.

Django keeps a connection to the database for each thread, and replaces one that is broken or too
old only between two requests. A host's threads never see a request, so they would keep a dead
connection for ever. Django is never imported here. Check that `DJANGO` is in `sys.modules` first.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.daemon_threads import DaemonThreads

DJANGO: Final = "django.db"


def close_old_connections() -> None:
    """Close the connections of this thread that are broken, or older than `CONN_MAX_AGE`."""
    for connection in _open_connections():
        with suppress(Exception):  # closing a broken connection can fail, too
            connection.close_if_unusable_or_obsolete()


class _AsyncConnections:
    """Django's `async` methods all use the connections of one thread of asgiref."""

    def __init__(self) -> None:
        self._check: Future[None] | None = None

    def check(self) -> None:
        """Have that thread close its broken connections before its next query. It keeps those
        that are only old, since another coroutine may be reading from a cursor."""
        earlier = self._check
        is_queued = earlier is not None and not (earlier.running() or earlier.done())
        if not is_queued:
            with suppress(KeyError, AttributeError, RuntimeError):  # it is imported, or Python ends
                thread = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor
                self._check = thread.submit(_close_broken_connections)


async_connections: Final = _AsyncConnections()


class LoopThreads(DaemonThreads):
    """The threads of `asyncio.to_thread`, in which each call counts as a request."""

    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See `Executor.submit`."""
        if DJANGO in sys.modules:
            return super().submit(_as_request, function, *args, **kwargs)
        return super().submit(function, *args, **kwargs)


def _as_request(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    close_old_connections()
    try:
        return function(*args, **kwargs)
    finally:
        close_old_connections()


def _close_broken_connections() -> None:
    for connection in _open_connections():
        with suppress(Exception):
            if not (connection.in_atomic_block or connection.is_usable()):
                connection.close()


def _open_connections() -> list[Any]:
    with suppress(Exception):  # another thread may be importing Django just now
        if sys.modules["django.conf"].settings.configured:
            known = sys.modules[DJANGO].connections.all(initialized_only=True)
            # Django's tests share a connection between threads, and close it themselves.
            return [c for c in known if c.connection is not None and not c.allow_thread_sharing]
    return []
