"""Shows progress during a slow start.

A fast start prints nothing and avoids importing the display code.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from paxos_ray.client.progress import display

DELAY_S = 1.0
"""How long a start must take to count as slow."""

_REFRESH_INTERVAL_S = 0.1


class Abandoned(Exception):
    """The caller stopped waiting for the island to start, for example after Ctrl-C."""


@contextmanager
def shown_if_slow(task: str, show: bool | None) -> Iterator[Callable[[str], None]]:
    """Show progress like `display`, but only after `DELAY_S`.

    After the block exits, the yielded function raises `Abandoned` to abort the reporting thread's
    work.
    """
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
