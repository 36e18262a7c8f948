"""Treats each method and step the way Django's server treats a request.

Django keeps one database connection per thread, and replaces a broken or expired connection only
between requests. A host's threads never see a request, so they would keep a dead connection
forever. This module never imports Django. Callers must first check that `DJANGO` is in
`sys.modules`.
"""

import sys
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client.daemon_threads import DaemonThreads
from paxos_ray.durable.unstored.numeric_settings import TORCH, GradientMode

DJANGO: Final = "django.db"


def close_old_connections() -> None:
    """Close this thread's connections that are broken or older than `CONN_MAX_AGE`."""
    for connection in _open_connections():
        with suppress(Exception):  # closing a broken connection can fail, too
            connection.close_if_unusable_or_obsolete()


class _AsyncConnections:
    """The connections of the single asgiref thread that all Django `async` methods use."""

    def __init__(self) -> None:
        self._check: Future[None] | None = None

    def check(self) -> None:
        """Make the asgiref thread close its broken connections before its next query.

        Connections that are merely old stay open, since another coroutine may be reading a cursor.
        """
        earlier = self._check
        is_queued = earlier is not None and not (earlier.running() or earlier.done())
        if not is_queued:
            with suppress(KeyError, AttributeError, RuntimeError):  # mid-import, or Python exits
                thread = sys.modules["asgiref.sync"].SyncToAsync.single_thread_executor
                self._check = thread.submit(_close_broken_connections)


async_connections: Final = _AsyncConnections()


class LoopThreads(DaemonThreads):
    """The thread pool for `asyncio.to_thread`, which treats each call as a Django request."""

    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See `Executor.submit`."""
        if TORCH in sys.modules:  # the threads serve many actors
            function = partial(GradientMode().run, function)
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
    with suppress(Exception):  # another thread may still be importing Django
        if sys.modules["django.conf"].settings.configured:
            known = sys.modules[DJANGO].connections.all(initialized_only=True)
            # Django's tests share a connection between threads, and close it themselves.
            return [c for c in known if c.connection is not None and not c.allow_thread_sharing]
    return []
