"""Ties embedded islands to the life of their program: to its end, its signals and its forks."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from contextlib import suppress

from paxos_ray.client import program_end
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.embedding import signals
from paxos_ray.embedding.running import RunningIsland, live_islands
from paxos_ray.retry import Deadline
from paxos_ray.storage.database import keep_inherited, keep_open_at_exit

EXIT_TIMEOUT_S = 2.0
"""How long islands may delay the end of their program."""

SIGNAL_GRACE_S = 60.0
"""If a program has handled a signal, its end within this time counts as orderly."""

_last_signal = object()
_parents_islands: list[RunningIsland] = []  # so that their finalizers do not run in a forked child


def stop_with_program(island: RunningIsland) -> None:
    """Have this island stopped also if the program ends without its exit handlers."""
    signals.handle(_on_signal, _stop_from_handler)
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and processes.parent_process() is not None:
        from multiprocessing.util import Finalize

        # A forked worker ends with `os._exit`. Its other threads may use the island until then.
        Finalize(None, _note_ending, exitpriority=0)


def _note_ending() -> None:
    for island in live_islands.copy():
        island.note_ending()


def _on_signal() -> None:
    global _last_signal
    if live_islands:
        _last_signal = object()
        _note_ending()
        loop = shared_loop()
        loop.call_soon_threadsafe(loop.call_later, SIGNAL_GRACE_S, _live_on, _last_signal)


def _live_on(signal: object) -> None:
    """The program has survived this signal, so a crash counts again."""
    for island in live_islands.copy() if signal is _last_signal else ():
        if island.has_started and island.server.running:
            island.note_ending(False)


def _stop_from_handler() -> None:
    """The signal may have interrupted this thread while it has a lock that the stop needs."""
    thread = threading.Thread(target=_stop_all, name="paxos_ray stop", daemon=True)
    thread.start()
    thread.join(EXIT_TIMEOUT_S)


def _stop_all() -> None:
    """Python calls this after all threads but daemons have ended."""
    if not live_islands:
        return
    deadline = Deadline(EXIT_TIMEOUT_S)
    islands = [each for each in live_islands if each.has_started]
    with suppress(KeyboardInterrupt):  # a second Ctrl-C
        _note_ending()
        for island in islands:
            island.freeze(deadline.left_s())
        program_end.end_threads()  # not before, since some of them belong to steps
        for island in islands:
            island.stop(deadline.left_s())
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
atexit.register(program_end.begin)  # runs before the exit handler of the event loop
os.register_at_fork(after_in_child=_leave_to_parent)
