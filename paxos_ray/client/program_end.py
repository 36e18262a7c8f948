"""Keeps daemon threads silent while the program ends.

At exit the clients end their sessions and close, which fails every call that still waits. The
threads that made these calls are about to be killed, and should neither print the error nor handle
it and call again. They get no results either: a result may show that the session's locks and
requests are gone. They are ended rather than blocked, because an exit handler may join them.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from paxos_ray.client.flow_control import in_event_loop

T = TypeVar("T")

_NOT_THE_PROGRAMS = ("paxos_ray ", "Dummy-")  # the threads of this package, and those of Ray's core

_ending = False
_suspended: list[asyncio.Future[None]] = []  # asyncio reports tasks that are collected unfinished

hooks: list[Callable[[], None]] = []
"""The functions that `begin` calls while daemon threads still work. They may call `end_threads`."""


def begin() -> None:
    """The exit handler. It must run before the clients are closed, and before Ray is left."""
    try:
        for hook in () if _ending else hooks:
            hook()
    finally:
        end_threads()


def end_threads() -> None:
    """From now on, end the daemon threads whose waits are over."""
    global _ending
    _ending = True


def end_daemon_thread() -> None:
    """Call this when a wait is over. If the program is ending and this is one of its daemon
    threads, it raises `SystemExit`, which ends a thread silently."""
    if _ending and _in_daemon_thread() and not in_event_loop():
        raise SystemExit


async def suspend_daemon_task() -> None:
    """In a daemon thread of a program that is ending, let this coroutine wait until it is
    cancelled: see `end_daemon_thread`."""
    if _ending and _in_daemon_thread():
        never: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        _suspended.append(never)
        await never


def result_of(future: Future[T], limit_s: float | None = None) -> T:
    """`future.result`, followed by `end_daemon_thread`."""
    try:
        return future.result(limit_s)
    finally:
        end_daemon_thread()


async def result_of_async(future: Future[T]) -> T:
    """Async version of `result_of`. Cancelling it cancels the future."""
    try:
        result = await asyncio.wrap_future(future)
    except Exception:
        await suspend_daemon_task()
        raise
    await suspend_daemon_task()
    return result


def _in_daemon_thread() -> bool:
    thread = threading.current_thread()
    return thread.daemon and not thread.name.startswith(_NOT_THE_PROGRAMS)
