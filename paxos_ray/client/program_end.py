"""Keeps daemon threads silent while the program ends.

At exit the clients end their sessions and close, which fails every call that still waits. The
threads that made these calls are about to be killed, and should neither print the error nor handle
it and call again. They are ended rather than blocked, because an exit handler may join them.
"""

from __future__ import annotations

import asyncio
import threading

from paxos_ray.client.flow_control import in_event_loop

_NOT_THE_PROGRAMS = ("paxos_ray ", "Dummy-")  # the threads of this package, and those of Ray's core

_ending = False
_suspended: list[asyncio.Future[None]] = []  # asyncio reports tasks that are collected unfinished


def begin() -> None:
    """The exit handler. It must run before the clients are closed."""
    global _ending
    _ending = True


def end_daemon_thread() -> None:
    """Call this before a wait fails. If the program is ending and this is one of its daemon
    threads, it raises `SystemExit`, which ends a thread silently."""
    if _ending and _in_daemon_thread() and not in_event_loop():
        raise SystemExit


async def suspend_daemon_task() -> None:
    """As `end_daemon_thread`, for a coroutine: it then waits until it is cancelled."""
    if _ending and _in_daemon_thread():
        never: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        _suspended.append(never)
        await never


def _in_daemon_thread() -> bool:
    thread = threading.current_thread()
    return thread.daemon and not thread.name.startswith(_NOT_THE_PROGRAMS)
