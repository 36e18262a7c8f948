"""The world outside the actors. Their classes are copied with their global variables, so methods
import this module when they run."""

import sys
import threading
import traceback
from collections import defaultdict
from typing import Any

LIMIT_S = 60.0


def _is_ignored(thread: threading.Thread | None) -> bool:
    """Whether a thread belongs to the host of an earlier test.

    The mark is on the thread, because no variable here may refer to threads. A host reads all that
    an imported function refers to, and through a thread it would read earlier tests' islands."""
    return getattr(thread, "is_of_earlier_test", False)


class _Notes(list):
    def append(self, note: Any) -> None:
        with _lock:
            if not _is_ignored(threading.current_thread()):
                super().append(note)


notes: list[Any] = _Notes()
lives: list[Any] = []  # the notes of finalizers, which may run during a later test
faults: set[str] = set()
_events: dict[str, threading.Event] = defaultdict(threading.Event)
_lock = threading.RLock()


def event(name: str) -> threading.Event:
    with _lock:
        if _is_ignored(threading.current_thread()):
            unshared = threading.Event()
            unshared.set()
            return unshared
        return _events[name]


def wait(name: str) -> None:
    assert event(name).wait(LIMIT_S), f"{name} has not happened. The threads:\n{_stacks()}"


def _stacks() -> str:
    threads = {thread.ident: thread for thread in threading.enumerate()}
    return "\n".join(
        f"{threads.get(id)}{' (ignored)' if _is_ignored(threads.get(id)) else ''}\n"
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
                thread.is_of_earlier_test = True
        reset()
