"""Shows the progress of a start that takes long. A quick one prints nothing, and so does not wait
for the import of the display."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from paxos_ray.client.progress import display

DELAY_S = 1.0
"""A start is slow after this time."""

_REFRESH_INTERVAL_S = 0.1


class Abandoned(Exception):
    """Nobody waits for a start any more, as after Ctrl-C."""


@contextmanager
def shown_if_slow(task: str, show: bool | None) -> Iterator[Callable[[str], None]]:
    """Show the `task` as `display` does, but only after `DELAY_S`. After the end of the context,
    the function raises `Abandoned`, which ends the work of the thread that reports."""
    ended = threading.Event()
    latest = "opening its files"

    def report(text: str) -> None:
        nonlocal latest
        if ended.is_set():
            raise Abandoned
        latest = text

    def run() -> None:
        if not ended.wait(DELAY_S):
            with display(task, show) as update:
                update(latest)
                while not ended.wait(_REFRESH_INTERVAL_S):
                    update(latest)

    thread = threading.Thread(target=run, name="paxos_ray progress", daemon=True)
    thread.start()
    try:
        yield report
    finally:
        ended.set()
        thread.join()
