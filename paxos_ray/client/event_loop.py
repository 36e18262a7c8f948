"""The package's event loops, each running in a dedicated thread.

All clients in a process share one loop, which owns their state. Other threads only enqueue work and
wake the loop. As a result, no locks are needed, and neither Ctrl-C nor a finalizer can interrupt an
update halfway through.

That loop pauses between two callbacks while another thread forks. A child inherits the locks that
other threads hold, and nothing releases them. A client that is connecting takes some that the child
needs for its own connection: those of the modules that it imports, and those of OpenSSL and the
resolver.
"""

import asyncio
import atexit
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from typing import Any

from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.system.fork_safety import ForkStep, module_lock, on_fork
from paxos_ray.system.logs import log

# A finalizer may need the loop at any moment.
_shared_lock = module_lock(globals(), "_shared_lock", threading.RLock)
_shared: list[asyncio.AbstractEventLoop] = []
_running: list[tuple[asyncio.AbstractEventLoop, threading.Thread]] = []
_ending = False  # whether the program is exiting

EXIT_TIMEOUT_S = 0.5
"""How long to wait for a busy loop at program exit, in seconds."""

FORK_TIMEOUT_S = 1.0
"""How long a fork waits for the loop, which may itself be waiting for the forking thread."""

_POLL_INTERVAL_S = 0.001

_delays: set[object] = set()
_fork = threading.local()


def start_loop(name: str) -> asyncio.AbstractEventLoop:
    """Start an event loop that runs in a thread called `name` until the program exits."""
    loop: asyncio.AbstractEventLoop
    try:  # prefer uvloop, as Ray does for its actors
        import uvloop
    except ImportError:
        loop = real_time.unfreeze(asyncio.new_event_loop())
    else:
        loop = uvloop.new_event_loop()
    thread = threading.Thread(target=_run, args=(loop,), name=name, daemon=True)
    _running.append((loop, thread))
    thread.start()
    return loop


def _run(loop: asyncio.AbstractEventLoop) -> None:
    while not (loop.is_closed() or _ending):
        try:
            loop.run_forever()
        except BaseException:  # for example, a SystemExit raised while unpickling a response
            log.exception("unexpected error in an event loop; continuing")


def shared_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop shared by this process's clients."""
    with _shared_lock:
        if not _shared:
            _shared.append(start_loop("paxos_ray clients"))
        return _shared[0]


def call_soon(work: Callable[..., object], *arguments: Any) -> None:
    """Schedule work on the clients' loop, without the caller's step or actor context."""
    shared_loop().call_soon_threadsafe(work, *arguments, context=Context())


def set_outcome[T](future: asyncio.Future[T], result: Any, error: BaseException | None) -> None:
    """Set a future's result or exception, unless the future was cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


async def in_thread[T](work: Callable[..., T], *arguments: Any) -> T:
    """Run a blocking function in a thread and return its result.

    Unlike with `asyncio.to_thread`, the thread does not prevent the program from exiting.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def run(future: asyncio.Future[T]) -> None:
        try:
            outcome = work(*arguments), None
        except BaseException as error:  # noqa: BLE001 - re-raised where the result is awaited
            outcome = None, error  # type: ignore[assignment]
        with suppress(RuntimeError):  # the loop may already be closed
            loop.call_soon_threadsafe(set_outcome, future, *outcome)
        del outcome, future  # avoid a cycle: an exception's traceback references this frame

    threading.Thread(target=run, args=[future], name="paxos_ray request", daemon=True).start()
    try:
        return await future
    finally:
        del future  # avoid the same reference cycle


class Waker:
    """Schedules `work` on the event loop, unless it is already scheduled.

    Safe to call from any thread at any time.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], None]) -> None:
        self._loop = loop
        self._work = work
        self._scheduled = False

    def __call__(self) -> None:
        """Schedule the work."""
        if not self._scheduled:
            try:
                self._scheduled = True
                self._loop.call_soon_threadsafe(self._run)
            except BaseException:  # Ctrl-C: the next call must try again
                self._scheduled = False
                raise

    def from_loop(self) -> None:
        """Schedule the work from within the loop, which saves two system calls."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._scheduled = False  # reset first, so that a wakeup during the work is not missed
        self._work()


def _pause_for_fork() -> None:
    for loop, thread in _running:
        if loop in _shared and thread is not threading.current_thread() and not _ending:
            _pause_loop(loop)


def _forget_loops() -> None:
    """Discard the loops in a forked child, where no threads run them."""
    _shared.clear()
    _running.clear()
    _delays.clear()
    vars(_fork).clear()


def _end_loops() -> None:
    """Stop the loops before interpreter shutdown, when a uvloop timer would cause a crash."""
    global _ending
    _ending = True
    deadline = Deadline(EXIT_TIMEOUT_S)
    for loop, _ in _running:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(loop.stop)
    for _, thread in _running:
        thread.join(deadline.left_s())


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Make forks wait while a coroutine in the clients' loop awaits a thread that takes locks."""
    _delays.add(delay := object())
    try:
        yield
    finally:
        _delays.discard(delay)


def _pause_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Block a loop that runs in another thread until this thread calls `_resume_loops`."""
    is_paused = threading.Event()
    has_forked = _fork.has_forked = threading.Event()
    # A lookup that takes this long is waiting for the network, and holds no lock.
    delays_end = Deadline(FORK_TIMEOUT_S / 2)

    def block() -> None:
        if _delays and not delays_end.expired:
            loop.call_later(_POLL_INTERVAL_S, block)
        else:
            is_paused.set()
            has_forked.wait(FORK_TIMEOUT_S)

    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(block)
        is_paused.wait(FORK_TIMEOUT_S)


def _resume_loops() -> None:
    """Let the loop continue in the parent."""
    if (has_forked := vars(_fork).pop("has_forked", None)) is not None:
        has_forked.set()


on_fork(ForkStep.THREADS, before=_pause_for_fork, in_parent=_resume_loops, in_child=_forget_loops)
atexit.register(_end_loops)
