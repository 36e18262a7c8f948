"""Completes the archives of embedded islands while Python exits."""

import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

from paxos_ray.embedding.running import RunningIsland
from paxos_ray.local.server import outcome_of, settle
from paxos_ray.retry import Deadline

TIMEOUT_S = 20.0
"""How long archives may delay their program's exit."""

_LOOP_STOP_S = 1.0


class _LateExecutor(ThreadPoolExecutor):
    """Accepts work after Python has shut down all thread pools. asyncio requires this base."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()

        def run() -> None:
            settle(future, *outcome_of(lambda: function(*args, **kwargs)))

        threading.Thread(target=run, name="paxos_ray store", daemon=True).start()
        return future


def keep_stores_usable() -> None:
    """Keep object store clients working during exit. Call when the main thread exits.

    s3fs and similar clients need an executor, for example to resolve host names, and Python is
    about to shut theirs down.
    """
    if (asyn := sys.modules.get("fsspec.asyn")) is not None:
        asyn.get_loop().set_default_executor(_LateExecutor())


@contextmanager
def stores_running() -> Iterator[None]:
    """Run fsspec's event loop during a `with` block, if fsspec's exit handler has stopped it."""
    asyn: Any = sys.modules.get("fsspec.asyn")
    (former,) = getattr(asyn, "iothread", [None])
    loop = None if former is None or former.is_alive() else asyn.get_loop()
    with ExitStack() as cleanup:
        # A program may close the loop, and one inherited through a fork claims to be running.
        if loop is not None and not (loop.is_closed() or loop.is_running()):
            thread = threading.Thread(target=loop.run_forever, name="paxos_ray stores", daemon=True)
            thread.start()
            asyn.iothread[0] = thread  # fsspec rejects blocking calls without one
            cleanup.callback(thread.join, _LOOP_STOP_S)
            cleanup.callback(loop.call_soon_threadsafe, loop.stop)
        yield


def flush_archives(islands: Sequence[RunningIsland]) -> None:
    """Archive the writes so far, in a process that exits without stopping its islands."""
    deadline = Deadline(TIMEOUT_S)
    for island in islands:
        if (archiver := island.server.citizen.archiver) is not None:
            try:
                _LateExecutor().submit(archiver.finish_or_warn).result(deadline.left_s())
            except TimeoutError:
                archiver.warn_incomplete(_timed_out())


def await_archives(islands: Sequence[RunningIsland]) -> None:
    """Wait until these stopping islands have completed their archives, or warn."""
    deadline = Deadline(TIMEOUT_S)
    why = _timed_out()
    try:
        for island in islands:
            island.thread.join(deadline.left_s())
    except KeyboardInterrupt:
        why = "the upload was interrupted"
    for island in islands:
        archiver = island.server.citizen.archiver
        if archiver is not None and not island.thread.join(0):
            archiver.give_up()
            archiver.warn_incomplete(why)


def _timed_out() -> str:
    return f"the upload did not finish within {TIMEOUT_S:g} s of the program's exit"
