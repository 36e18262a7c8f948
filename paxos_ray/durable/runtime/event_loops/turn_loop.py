"""An event loop that uses no file descriptors until it performs I/O.

The standard asyncio loop uses three, so a few hundred methods that only sleep or await calls would
exhaust the usual open-file limit. The methods overridden here are private to asyncio.
"""

import asyncio
import selectors
import threading
import warnings
from collections.abc import Callable
from typing import Any

from paxos_ray.durable.unstored.numeric_settings import call_in_own_mode
from paxos_ray.system import real_time

_Loop: Any = asyncio.SelectorEventLoop


def new_loop(is_shared: bool = False) -> asyncio.AbstractEventLoop:
    """Create an event loop for one turn at a time or, if `is_shared`, for many turns and steps."""
    return real_time.unfreeze(_SharedLoop() if is_shared else _TurnLoop())


def use_default_loop_policy() -> None:
    """Restore asyncio's default loop policy in a host or step process.

    Ray workers use uvloop if it is installed, but two uvloop loops cannot start subprocesses
    concurrently.
    """
    # Python 3.14 deprecates policies, but Ray still installs one.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        asyncio.set_event_loop_policy(None)


class _Selector(selectors.PollSelector):
    """Waits on `woken` until there is a file to watch, then calls `connect` once."""

    def __init__(self, woken: threading.Event, connect: Callable[[], None]) -> None:
        super().__init__()
        self._woken = woken
        self._connect: Callable[[], None] | None = connect

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self._connect is None:
            return super().select(timeout)
        if self.get_map():
            self._connect()
            self._connect = None
        elif timeout != 0:
            self._woken.wait(timeout)
            self._woken.clear()
        return []


class _TurnLoop(_Loop):  # type: ignore[misc]
    _ssock: Any = None  # the sockets that other threads use to wake the loop
    _csock: Any = None

    def __init__(self) -> None:
        self._woken = threading.Event()
        super().__init__(_Selector(self._woken, super()._make_self_pipe))

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        """Schedule a callback and, unlike asyncio, wake the loop if another thread is calling.

        This happens when another actor's thread releases an `asyncio.Lock` that this actor awaits.
        """
        handle = super().call_soon(callback, *args, context=context)
        if self._thread_id not in (None, threading.get_ident()):
            self._write_to_self()
        return handle

    def _make_self_pipe(self) -> None:
        """Do nothing: the selector creates the pipe when it is needed."""

    def _close_self_pipe(self) -> None:
        if self._ssock is not None:
            super()._close_self_pipe()

    def _write_to_self(self) -> None:
        self._woken.set()
        super()._write_to_self()


class _SharedLoop(_TurnLoop):
    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        """Schedule a callback, such as a task's next step, in its owner's gradient mode.

        It is wrapped even if torch is not imported yet, because the callback may import it.
        """
        return super().call_soon(call_in_own_mode, callback, *args, context=context)
