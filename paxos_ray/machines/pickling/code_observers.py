"""Lets a test island see which objects a host's code was copied from."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

Observer = Callable[[bytes, Mapping[int, Any]], None]
"""Receives pickled code and its objects, keyed by their memo indexes."""

on_packed: ContextVar[Observer | None] = ContextVar("paxos_ray on packed", default=None)
on_loaded: ContextVar[Observer | None] = ContextVar("paxos_ray on loaded", default=None)


@contextmanager
def observing(event: ContextVar[Observer | None], observer: Observer | None) -> Iterator[None]:
    """Set the `on_packed` or `on_loaded` observer for the duration of a `with` block."""
    token = event.set(observer)
    try:
        yield
    finally:
        event.reset(token)


def observed(packed: bytes, pickler: Any) -> bytes:
    """Pass pickled code to the observer, if there is one, and return it."""
    if observer := on_packed.get():
        observer(packed, dict(pickler.memo.copy().values()))
    return packed
