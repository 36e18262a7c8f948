"""The world outside the actors. Their classes are copied with their global variables, so methods
import this module when they run."""

from __future__ import annotations

import sys
import threading
import traceback
from collections import defaultdict
from typing import Any
from weakref import WeakSet

LIMIT_S = 60.0

_ignored_threads: WeakSet[threading.Thread] = WeakSet()  # those of earlier tests' hosts


class _Notes(list):
    def append(self, note: Any) -> None:
        with _lock:
            if threading.current_thread() not in _ignored_threads:
                super().append(note)


notes: list[Any] = _Notes()
lives: list[Any] = []  # the notes of finalizers, which may run during a later test
faults: set[str] = set()
_events: dict[str, threading.Event] = defaultdict(threading.Event)
_lock = threading.RLock()


def event(name: str) -> threading.Event:
    with _lock:
        if threading.current_thread() in _ignored_threads:
            unshared = threading.Event()
            unshared.set()
            return unshared
        return _events[name]


def wait(name: str) -> None:
    assert event(name).wait(LIMIT_S), f"{name} has not happened. The threads:\n{_stacks()}"


def _stacks() -> str:
    threads = {thread.ident: thread for thread in threading.enumerate()}
    return "\n".join(
        f"{threads.get(id)}{' (ignored)' if threads.get(id) in _ignored_threads else ''}\n"
        + "".join(traceback.format_stack(frame, limit=6))
        for id, frame in sys._current_frames().items()
    )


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


def _runs_users_code(thread: threading.Thread) -> bool:
    """The thread of a detached step is named after that step, so only its target shows it."""
    target = getattr(thread, "_target", None)
    is_of_host = getattr(target, "__qualname__", "").startswith("outlasting_ray.")
    return is_of_host or thread.name.startswith(("paxos_ray turn", "paxos_ray steps", "asyncio_"))


def end_test() -> None:
    """Reset after a test's island has ended. Nothing can end the methods and steps that still run,
    so their notes and events are ignored from now on: the next test would take them for its own."""
    with _lock:
        for thread in threading.enumerate():
            if _runs_users_code(thread):
                _ignored_threads.add(thread)
        reset()
