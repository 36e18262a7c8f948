"""Lets a test island see which objects a host's code was copied from."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

Observer = Callable[[bytes, Mapping[int, Any]], None]
"""Gets a pickle of code, and its objects by their numbers in it."""

on_packed: ContextVar[Observer | None] = ContextVar("paxos_ray on packed", default=None)
on_loaded: ContextVar[Observer | None] = ContextVar("paxos_ray on loaded", default=None)


@contextmanager
def observing(event: ContextVar[Observer | None], observer: Observer | None) -> Iterator[None]:
    """Within this `with` block, `on_packed` or `on_loaded` has this observer."""
    token = event.set(observer)
    try:
        yield
    finally:
        event.reset(token)


def observed(packed: bytes, pickler: Any) -> bytes:
    """Return a pickle of code, after showing it to the observer, if there is one."""
    if observer := on_packed.get():
        observer(packed, dict(pickler.memo.copy().values()))
    return packed
