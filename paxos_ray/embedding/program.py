"""Ties embedded islands to the life of their program: to its end, its signals and its forks."""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
import weakref
from contextlib import suppress
from importlib import import_module

from paxos_ray.client import program_end
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.runtime import program_stop
from paxos_ray.embedding import archive_exit, shutdown, signals
from paxos_ray.embedding.running import RunningIsland, live_islands
from paxos_ray.retry import Deadline
from paxos_ray.storage.database import keep_inherited, keep_open_at_exit

EXIT_TIMEOUT_S = 2.0
"""How long islands may delay their program's exit, besides grace periods and the failure log."""

_SENTRY_TIMEOUT_S = 2.0
_WAIT_INTERVAL_S = 0.1

_latest_notice = object()
_parents_islands: list[RunningIsland] = []  # so that their finalizers do not run in a forked child


def stop_with_program(island: RunningIsland) -> None:
    """Have this island stopped also if the program ends without its exit handlers."""
    signals.handle(signals.Observer(_on_signal, _stop_from_handler, _has_grace_period))
    # Executors shut down before `atexit`, in hooks that they register on import. The last one
    # registered runs first.
    import_module("concurrent.futures.thread")
    if island.shutdown.grace_s:
        import_module("concurrent.futures.process")
    with suppress(RuntimeError):  # the main thread has exited already
        threading._register_atexit(_on_main_thread_exit)  # type: ignore[attr-defined]  # noqa: SLF001
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and processes.parent_process() is not None:
        from multiprocessing.util import Finalize

        # A forked worker ends with `os._exit`. Its other threads may use the island until then.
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


def _archived_islands() -> list[RunningIsland]:
    return [island for island in _started_islands() if island.server.citizen.archiver is not None]


def _on_worker_exit() -> None:
    _note_ending()
    archive_exit.flush_archives(_archived_islands())


def _has_grace_period() -> bool:
    return any(island.shutdown.grace_s for island in _started_islands())


def _note_ending() -> None:
    for island in live_islands.copy():
        island.note_ending()


def _note_stopping() -> None:
    """Hold failures, and count the end of the process as orderly, until `_live_on`."""
    global _latest_notice
    if live_islands:
        _latest_notice = object()
        for island in _started_islands():
            island.shutdown.state.holds_failures = True
        _note_ending()
        loop = shared_loop()
        loop.call_soon_threadsafe(loop.call_later, program_stop.HOLD_S, _live_on, _latest_notice)


def _on_signal(number: int) -> None:
    if number == signal.SIGINT:
        for island in _started_islands():
            island.shutdown.end_grace()
        if is_interactive():
            return
    _note_stopping()


def is_interactive() -> bool:
    """Whether this is a shell or a notebook, where Ctrl-C only returns to the prompt."""
    # IPython also sets `sys.ps1`, and `code.interact` leaves it behind.
    return hasattr(sys, "ps1") and not hasattr(sys.modules.get("__main__"), "__file__")


def _live_on(notice: object) -> None:
    """Resume the islands of a program that has not exited, so failures and crashes count again."""
    if notice is not _latest_notice:
        return
    islands = _started_islands()
    # Python waits for the thread pools of steps. If one of them waits for a run, holding that
    # run's failure forever would keep the program from exiting.
    is_exiting = not (threading.main_thread().is_alive() or _program_threads())
    if is_exiting and not any(island.shutdown.has_waiting_steps() for island in islands):
        _note_stopping()
        return
    for island in islands:
        island.resume()


def _program_threads() -> set[threading.Thread]:
    """The threads that keep the program alive after its main thread has exited."""
    threads = {thread for thread in threading.enumerate() if not thread.daemon}
    return threads - {threading.main_thread()}


def _executor_threads() -> set[threading.Thread]:
    thread_pools = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", ())
    process_pools = getattr(sys.modules.get("concurrent.futures.process"), "_threads_wakeups", ())
    return {t for t in threading.enumerate() if t in thread_pools or t in process_pools}


def _on_main_thread_exit() -> None:
    """Runs while executors still accept work, and before exit handlers close any clients."""
    if _archived_islands():
        archive_exit.keep_stores_usable()
    with suppress(KeyboardInterrupt):
        _note_stopping()
        if _program_threads() <= _executor_threads():  # any other thread may still need new steps
            finish_running_work()
        for island in _started_islands():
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

    def wait(deadline: Deadline) -> None:
        while not (has_stopped.is_set() or deadline.expired):
            has_stopped.wait(_WAIT_INTERVAL_S)

    grace_s = max((island.shutdown.grace_s for island in _started_islands()), default=0.0)
    with suppress(KeyboardInterrupt):  # it ends only the grace period
        threading.Thread(target=stop, name="paxos_ray stop", daemon=True).start()
        if grace_s:
            wait(Deadline(grace_s + shutdown.RECORD_TIMEOUT_S))
    archive_s = archive_exit.TIMEOUT_S if _archived_islands() else 0.0
    wait(Deadline(EXIT_TIMEOUT_S + shutdown.FLUSH_TIMEOUT_S + archive_s))


def _stop_all() -> None:
    """Python calls this after all threads but daemons have ended."""
    if not live_islands:
        return
    islands = _started_islands()
    with suppress(KeyboardInterrupt):  # another Ctrl-C
        finish_running_work()
        deadline = Deadline(EXIT_TIMEOUT_S)
        for island in islands:
            island.freeze(deadline.left_s())
        program_end.end_threads()  # not before, since some of them belong to steps
        for island in islands:
            island.stop(deadline.left_s())
        archive_exit.await_archives(_archived_islands())
    if live_islands:  # their threads may be in the middle of a write
        keep_open_at_exit()


def _leave_to_parent() -> None:
    islands = live_islands.copy()
    live_islands.clear()
    if islands:
        keep_inherited()
    _parents_islands.extend(islands)
    for island in islands:
        island.orphan()


program_end.hooks.append(_stop_all)
# s3fs closes its session in a finalizer. The first finalizer registers the exit handler for all of
# them, which must run after ours, and so be registered before it.
weakref.finalize(_stop_all, bool).detach()
atexit.register(program_end.begin)  # runs before the exit handler of the event loop
os.register_at_fork(after_in_child=_leave_to_parent)
