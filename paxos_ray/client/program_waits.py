"""Records the waits that a program starts after a sign that it is stopping.

An embedded island postpones work during a stop. If an exit handler waits for that work, the program
cannot exit. Earlier waits do not count, since the stop is about to interrupt them, nor do those of
daemon threads, which include all steps.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from typing import Any, NamedTuple


class RunWait(NamedTuple):
    """The actor whose run is awaited."""

    island: str
    group: str
    key: str


is_recording = False
responses: set[Any] = set()
runs: dict[Future[Any], RunWait] = {}


def reset(*, records: bool) -> None:
    """Forget the waits so far. Safe in a signal handler."""
    global is_recording
    is_recording = records
    responses.clear()
    runs.clear()


def note_response(response: object) -> None:
    """The calling thread starts to wait for a response."""
    if not threading.current_thread().daemon:
        responses.add(response)


def note_run(future: Future[Any], wait: RunWait) -> None:
    """The calling thread waits for a run until `future` is done."""
    if not threading.current_thread().daemon:
        runs[future] = wait
        future.add_done_callback(lambda _: runs.pop(future, None))
