"""Pauses the clients' event loop between two callbacks while another thread forks.

A child inherits the locks that other threads hold, and nothing releases them. A client that is
connecting takes some that the child needs for its own connection: those of the modules that it
imports, and those of OpenSSL and the resolver.
"""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from paxos_ray.retry import Deadline

TIMEOUT_S = 1.0
"""How long a fork waits for the loop, which may itself be waiting for the forking thread."""

_POLL_INTERVAL_S = 0.001

_delays: set[object] = set()
_fork = threading.local()


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Make forks wait while a coroutine in the clients' loop awaits a thread that takes locks."""
    _delays.add(delay := object())
    try:
        yield
    finally:
        _delays.discard(delay)


def pause(loop: asyncio.AbstractEventLoop) -> None:
    """Block a loop that runs in another thread until this thread calls `resume`."""
    is_paused = threading.Event()
    has_forked = _fork.has_forked = threading.Event()
    # A lookup that takes this long is waiting for the network, and holds no lock.
    delays_end = Deadline(TIMEOUT_S / 2)

    def block() -> None:
        if _delays and not delays_end.expired:
            loop.call_later(_POLL_INTERVAL_S, block)
        else:
            is_paused.set()
            has_forked.wait(TIMEOUT_S)

    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(block)
        is_paused.wait(TIMEOUT_S)


def resume() -> None:
    """Let the loop continue in the parent."""
    if (has_forked := vars(_fork).pop("has_forked", None)) is not None:
        has_forked.set()


def forget() -> None:
    """Discard the parent's state in a child."""
    vars(_fork).clear()
    _delays.clear()
