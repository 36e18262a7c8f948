"""The world outside the actors. Their classes are copied with their global variables, so methods
import this module when they run."""

from __future__ import annotations

import threading
from collections import defaultdict
from typing import Any

LIMIT_S = 60.0

notes: list[Any] = []
lives: list[Any] = []  # the notes of finalizers, which may run during a later test
faults: set[str] = set()
_events: dict[str, threading.Event] = defaultdict(threading.Event)
_lock = threading.Lock()


def event(name: str) -> threading.Event:
    with _lock:
        return _events[name]


def wait(name: str) -> None:
    assert event(name).wait(LIMIT_S), name


def hold(name: str) -> None:
    """Set the event `name`, and wait for `release`."""
    event(name).set()
    wait(f"{name} released")


def release(name: str) -> None:
    event(f"{name} released").set()


def reset() -> None:
    for each in _events.values():
        each.set()
    for collection in (notes, lives, faults, _events):
        collection.clear()
