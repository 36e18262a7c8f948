"""Ties embedded islands to their program's lifecycle: exit, signals and forks.

While Python exits, this module also completes the islands' archives.
"""

import atexit
import signal
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

from paxos_ray.client import program_end, program_waits
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.program_end import program_threads
from paxos_ray.durable.runtime import program_stop
from paxos_ray.embedding import shutdown, signals
from paxos_ray.embedding.running import RunningIsland, live_islands
from paxos_ray.local.server import outcome_of, settle
from paxos_ray.retry import Deadline
from paxos_ray.storage.database import keep_inherited, keep_open_at_exit
from paxos_ray.system import is_interactive, real_time
from paxos_ray.system.fork_safety import ForkStep, on_fork

if TYPE_CHECKING:
    from paxos_ray.citizen.archiver import Archiver

EXIT_TIMEOUT_S = 2.0
"""How long islands may delay exit, not counting grace periods and the failure log."""

SCRUB_TIMEOUT_S = 20.0
"""How much longer a pending scrub may delay the exit."""

ARCHIVE_TIMEOUT_S = 20.0
"""How long archives may delay their program's exit."""

_TIMED_OUT = "the upload did not finish within {:g} s of the program's exit"
_LOOP_STOP_S = 1.0
_SENTRY_TIMEOUT_S = 2.0
_WAIT_INTERVAL_S = 0.1

_latest_notice = object()
_hold = Deadline(0)
_parents_islands: list[RunningIsland] = []  # so that their finalizers do not run in a forked child


def stop_with_program(island: RunningIsland) -> None:
    """Arrange to stop the island even if the program exits without running exit handlers."""
    program_waits.is_recording = True
    signals.handle(signals.Observer(_on_signal, _drain, _stop_from_handler, _has_grace_period))
    # Executors shut down before `atexit`, in hooks that they register on import. The last one
    # registered runs first.
    import_module("concurrent.futures.thread")
    if island.shutdown.grace_s:
        import_module("concurrent.futures.process")
    with suppress(RuntimeError):  # the main thread has already exited
        threading._register_atexit(_on_main_thread_exit)  # type: ignore[attr-defined]  # noqa: SLF001
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and processes.parent_process() is not None:
        from multiprocessing.util import Finalize

        # A forked worker exits with `os._exit`. Its other threads may use the island until then.
        Finalize(None, _on_worker_exit, exitpriority=0)


def finish_running_work() -> None:
    """Give all islands their grace periods, concurrently. They resume if the program survives."""
    _note_stopping()
    islands = _started_islands()
    try:
        for island in islands:
            island.shutdown.start_grace()
        for island in islands:
            island.shutdown.await_grace()
    except KeyboardInterrupt:
        for island in islands:
            island.shutdown.end_grace()
    _note_stopping()  # the time to exit starts now


def _started_islands() -> list[RunningIsland]:
    return [island for island in live_islands.copy() if island.has_started]


def _archivers() -> dict[RunningIsland, Archiver]:
    archivers = {island: island.server.citizen.archiver for island in _started_islands()}
    return {island: archiver for island, archiver in archivers.items() if archiver is not None}


def _on_worker_exit() -> None:
    """Archive the writes so far, in a process that exits without stopping its islands."""
    _note_ending()
    deadline = Deadline(ARCHIVE_TIMEOUT_S)
    for archiver in _archivers().values():
        try:
            in_daemon_thread(archiver.finish_or_warn).result(deadline.left_s())
        except TimeoutError:
            archiver.warn_incomplete(_TIMED_OUT.format(ARCHIVE_TIMEOUT_S))


def _has_grace_period() -> bool:
    return any(island.shutdown.grace_s for island in _started_islands())


def _note_ending() -> None:
    for island in live_islands.copy():
        island.note_ending()


def _note_stopping(is_likely: bool = True) -> None:
    """Treat process exit as orderly until `_resume_islands` runs.

    Failures are held for the same period, or only briefly if `is_likely` is false.
    """
    global _latest_notice, _hold
    if not live_islands:
        return
    notice = _latest_notice = object()
    states = [island.shutdown.state for island in _started_islands()]
    hold_s = program_stop.HOLD_S if is_likely else program_stop.BRIEF_HOLD_S
    if any(state.holds_failures for state in states):
        hold_s = max(hold_s, _hold.left_s())
    _hold = Deadline(hold_s)
    program_waits.set_stopping(True)
    for state in states:
        state.holds_failures = True
    _note_ending()
    loop = shared_loop()
    loop.call_soon_threadsafe(loop.call_later, hold_s, _end_hold, notice)
    loop.call_soon_threadsafe(loop.call_later, program_stop.HOLD_S, _resume_islands, notice)


def _on_signal(number: int) -> None:
    if number == signal.SIGINT:
        for island in _started_islands():
            island.shutdown.end_grace()
        if is_interactive():
            return
    is_reload = number == signal.SIGHUP and callable(signal.getsignal(number))
    if not is_reload:
        for island in _started_islands():
            island.shutdown.state.signal_times.append(real_time.monotonic())
    _note_stopping(is_likely=not is_reload)


def _end_hold(notice: object) -> None:
    if notice is _latest_notice:
        program_waits.set_stopping(False)
        for island in _started_islands():
            island.shutdown.resume()


def _resume_islands(notice: object) -> None:
    """Resume the islands of a program that has not exited, so failures and crashes count again."""
    if notice is _latest_notice:
        for island in _started_islands():
            island.resume()


def _executor_threads() -> set[threading.Thread]:
    thread_pools = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", ())
    process_pools = getattr(sys.modules.get("concurrent.futures.process"), "_threads_wakeups", ())
    return {t for t in threading.enumerate() if t in thread_pools or t in process_pools}


def _on_main_thread_exit() -> None:
    """Start shutdown while executors accept work, before exit handlers close clients."""
    if _archivers():
        keep_stores_usable()
    with suppress(KeyboardInterrupt):
        signals.await_delayed_signal()
        if program_threads() <= _executor_threads():
            finish_running_work()
        else:  # the program continues in another thread
            _note_stopping(is_likely=False)
        atexit.register(_note_stopping)  # precedes the program's own exit handlers
        for island in _started_islands():
            island.shutdown.flush_failure_log()


def _drain() -> None:
    """Finish running work after a fatal signal, while the main thread keeps running."""
    finish_running_work()
    for island in _started_islands():
        island.shutdown.end_grace(by_ctrl_c=False)
        island.shutdown.flush_failure_log()


def _stop_from_handler() -> None:
    """Stop in another thread, since the signal may have interrupted this one inside a lock."""
    has_stopped = threading.Event()

    def stop() -> None:
        try:
            _stop_all()
            # The signal skips the exit handler in which Sentry sends its queued events.
            if (sentry := sys.modules.get("sentry_sdk")) is not None:
                sentry.flush(_SENTRY_TIMEOUT_S)
        finally:
            has_stopped.set()

    threading.Thread(target=stop, name="paxos_ray stop", daemon=True).start()
    archive_s = ARCHIVE_TIMEOUT_S if _archivers() else 0.0
    scrub_s = SCRUB_TIMEOUT_S if _unscrubbed_islands() else 0.0
    deadline = Deadline(EXIT_TIMEOUT_S + shutdown.FLUSH_TIMEOUT_S + archive_s + scrub_s)
    while not (has_stopped.is_set() or deadline.expired):
        has_stopped.wait(_WAIT_INTERVAL_S)


def _unscrubbed_islands() -> list[RunningIsland]:
    scrubbers = {island: island.server.citizen.scrubber for island in _started_islands()}
    return [island for island, scrubber in scrubbers.items() if scrubber and scrubber.is_required]


def _stop_all() -> None:
    """Stop all islands. Python calls this after all non-daemon threads have exited."""
    if not live_islands:
        return
    islands = _started_islands()
    with suppress(KeyboardInterrupt), stores_running():  # another Ctrl-C ends it
        finish_running_work()
        deadline = Deadline(EXIT_TIMEOUT_S)
        for island in islands:
            island.freeze(deadline.left_s())
        program_end.end_threads()  # not before, since some of them belong to steps
        for island in islands:
            island.stop(deadline.left_s())
        scrub_deadline = Deadline(SCRUB_TIMEOUT_S)
        _await_archives()
        for island in _unscrubbed_islands():
            island.thread.join(scrub_deadline.left_s())
    if live_islands:  # their threads may be in the middle of a write
        keep_open_at_exit()


def _leave_to_parent() -> None:
    islands = live_islands.copy()
    live_islands.clear()
    program_waits.set_stopping(False)
    program_waits.runs.clear()  # the parent's threads are gone
    if islands:
        keep_inherited()
    _parents_islands.extend(islands)
    for island in islands:
        island.orphan()


class _LateExecutor(ThreadPoolExecutor):
    """Accepts work after Python has shut down all thread pools. asyncio requires this base."""

    def submit[T](self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        return in_daemon_thread(lambda: function(*args, **kwargs))


def in_daemon_thread[T](work: Callable[[], T]) -> Future[T]:
    """Start work on a store, which may hang, in a thread that cannot delay the exit."""
    future: Future[T] = Future()
    threading.Thread(
        target=lambda: settle(future, *outcome_of(work)), name="paxos_ray store", daemon=True
    ).start()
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


def _await_archives() -> None:
    """Wait until the stopping islands have completed their archives, or warn."""
    archivers = _archivers()
    deadline = Deadline(ARCHIVE_TIMEOUT_S)
    why = _TIMED_OUT.format(ARCHIVE_TIMEOUT_S)
    try:
        for island in archivers:
            island.thread.join(deadline.left_s())
    except KeyboardInterrupt:
        why = "the upload was interrupted"
    for island, archiver in archivers.items():
        if not island.thread.join(0):
            archiver.give_up()
            archiver.warn_incomplete(why)


program_end.hooks.append(_stop_all)
# s3fs closes its session in a finalizer. The first finalizer registers the exit handler for all of
# them, which must run after ours, and so be registered before it.
weakref.finalize(_stop_all, bool).detach()
atexit.register(program_end.begin)  # runs before the exit handler of the event loop
on_fork(ForkStep.EMBEDDED_ISLANDS, in_child=_leave_to_parent)
