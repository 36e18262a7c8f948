"""Records what a program with an embedded island is waiting for.

The island postpones work once its program appears to be stopping. If a request or an exit handler
waits for that work, the program cannot exit. The wait may well be older than the signal, so all
waits are recorded. Those in daemon threads, which include all steps, delay no exit and are ignored.
"""

import asyncio
import threading
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

from paxos_ray.client.home import IslandId
from paxos_ray.machines.context import current_context
from paxos_ray.system import real_time

_POLL_EXPIRY_S: Final = 2.0
_SERVER_THREAD: Final = "AnyIO worker thread"  # a daemon thread that runs a `def` endpoint


class Target(NamedTuple):
    """The actor whose run is awaited."""

    island: IslandId
    group: str
    key: str


class ProgramTask(NamedTuple):
    """A thread of the program, or a coroutine in that thread's `loop`.

    `is_cleanup` says whether it started to wait once the program was stopping, as cleanup does.
    """

    thread: threading.Thread
    loop: asyncio.AbstractEventLoop | None
    is_cleanup: bool

    @property
    def is_abandoned(self) -> bool:
        """Whether the program has moved on without cancelling the task."""
        if self.loop is not None:
            return not self.loop.is_running()
        return self.thread.daemon and not threading.main_thread().is_alive()

    @property
    def blocks_exit(self) -> bool:
        """Whether the program must wait for the task. A server may or may not drop the others."""
        return self.loop is None and not self.thread.daemon


class ResponseWait(NamedTuple):
    """A wait for a call."""

    response: Any  # a `Response`, whose module imports this one
    task: ProgramTask


class RunWait(NamedTuple):
    """A wait for a run's result, output or reply."""

    target: Target
    task: ProgramTask


is_recording = False
"""Whether this process has embedded an island."""

is_stopping = False
"""Whether the program appears to be stopping."""

responses: dict[object, ResponseWait] = {}  # keyed by the callback that ends the wait
runs: dict[Future[Any], RunWait] = {}
_polled_until: dict[RunWait, float] = {}


def set_stopping(is_set: bool, /) -> None:
    """Set `is_stopping` and discard the recorded polls. Safe to call in a signal handler."""
    global is_stopping
    is_stopping = is_set
    _polled_until.clear()


def note_response(response: object, wake: object) -> None:
    """Record that the caller is waiting for a response. It must remove `wake` from `responses`."""
    if (task := _current_task()) is not None:
        responses[wake] = ResponseWait(response, task)


def note_run(future: Future[Any], target: Target) -> None:
    """Record that the caller is waiting for a run until `future` is done."""
    if (task := _current_task()) is not None:
        runs[future] = RunWait(target, task)
        future.add_done_callback(lambda _: runs.pop(future, None))


def note_poll(target: Target) -> None:
    """Record a query or a status read. It counts as a wait only if it is repeated."""
    if (task := _current_task()) is not None:
        wait = RunWait(target, task._replace(is_cleanup=False))  # the loop may be much older
        is_repeated = wait in _polled_until
        _polled_until[wait] = real_time.monotonic() + _POLL_EXPIRY_S if is_repeated else 0.0


def polled() -> list[RunWait]:
    """Return the waits in which the program is polling an actor."""
    now = real_time.monotonic()
    return [wait for wait, until in _polled_until.copy().items() if now < until]


def _current_task() -> ProgramTask | None:
    thread = threading.current_thread()
    if thread.daemon and (thread.name != _SERVER_THREAD or current_context.get() is not None):
        return None
    try:
        return ProgramTask(thread, asyncio.get_running_loop(), is_stopping)
    except RuntimeError:
        return ProgramTask(thread, None, is_stopping)
