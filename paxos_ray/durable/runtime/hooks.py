"""Gives user code a server-like environment: its class's hook, and fresh Django connections.

See `hosted` for the hook. For Django, each method and step is treated like a request.

Django keeps one database connection per thread, and replaces a broken or expired connection only
between requests. A host's threads never see a request, so they would keep a dead connection
forever. This module never imports Django. Callers must first check that `DJANGO` is in
`sys.modules`.
"""

import inspect
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final

from paxos_ray.client.daemon_threads import DaemonThreads
from paxos_ray.durable.hosted import Hook
from paxos_ray.durable.unstored.numeric_settings import TORCH, GradientMode
from paxos_ray.machines.errors import InvalidClass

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


def call_within(hook: Hook | None, call: Callable[[], Any]) -> Any:
    """Invoke `call` inside the hook and return its result.

    If the result is a coroutine, it enters the hook when it starts, because the hook's context
    variables and thread-local values must belong to the coroutine's task.
    """
    if hook is None:
        return call()
    if inspect.iscoroutinefunction(call):
        return _await_within(hook, call)
    with _Entered(hook):
        result = call()
    return _await_within(hook, lambda: result) if inspect.iscoroutine(result) else result


async def _await_within(hook: Hook, call: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    with _Entered(hook):
        return await call()


class _Entered:
    """Wraps a hook's context manager so that it cannot suppress exceptions.

    Otherwise, the changes made by a method that failed halfway would be committed.
    """

    def __init__(self, hook: Hook) -> None:
        self._manager = hook()

    def __enter__(self) -> None:
        if not hasattr(self._manager, "__enter__"):
            kind = type(self._manager).__name__
            raise InvalidClass(
                f"around returned a {kind}, which cannot be used in a `with` statement"
            )
        self._manager.__enter__()

    def __exit__(self, *raised: Any) -> None:
        self._manager.__exit__(*raised)
