"""Keeps the pauses for memory management short in a citizen's process.

**Garbage collection.** To find unused objects with reference cycles, Python searches all objects at
once, while nothing else runs. That takes 100 ms per million lists, dicts or instances. When a full
collection has taken longer than `SLOW_COLLECTION_S`, all present objects are excluded from later
ones (`gc.freeze`). The price: if such an object is part of a reference cycle, it stays in memory
until the process ends. All other objects are freed as usual, and so are cycles of newer objects.
Standard objects have no cycles. If an object of a user's class drops many parts that refer to each
other, it should cut the references first (`part.parent = None`).

**Large values** are freed in steps, in a separate thread: see `machines.paging.deferred_free`.

**Free memory** is given back to the system when the process has grown, and once a minute. glibc
reuses it only in the heap of the thread that had allocated it, so a state that one thread loads and
another overwrites would take twice its size. Other threads may wait meanwhile, 0.1 s per GB.

**Threads.** A thread that loads or pickles a state works for a long time. Threads that answer calls
need the interpreter lock several times per call. They get it after 1 ms, instead of Python's 5 ms.
"""

from __future__ import annotations

import gc
import sys
import threading
import time
from collections.abc import Callable, Mapping
from functools import cache
from queue import SimpleQueue

from paxos_ray.machines.paging.deferred_free import Large, set_release_handler
from paxos_ray.retry import Deadline
from paxos_ray.serving.pauses import Pacer
from paxos_ray.system import resident_bytes, return_free_memory

SLOW_COLLECTION_S = 0.01
"""If a full collection takes more CPU time than this, later ones exclude the present objects."""

SWITCH_INTERVAL_S = 0.001
"""How long a thread waits until the working thread must release the interpreter lock."""

_RETURN_INTERVAL_S = 60.0
_RETURN_GROWTH_BYTES = 64 << 20
_GROWTH_POLL_INTERVAL_S = 0.5
_OLDEST_GENERATION = 2


class FreezeAfterSlowCollection:
    """Freezes all objects after a slow full collection. An entry of `gc.callbacks`."""

    def __init__(self) -> None:
        self._began = 0.0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        """Python calls this at the start and the end of each collection."""
        if info["generation"] < _OLDEST_GENERATION:
            return
        if phase == "start":
            self._began = time.thread_time()
        elif time.thread_time() - self._began > SLOW_COLLECTION_S:
            gc.freeze()


def start_release_thread() -> Callable[[Large], None]:
    """Start a thread that frees large values. Returns the function that gives it one."""
    queue: SimpleQueue[Large] = SimpleQueue()

    def free() -> None:
        while True:
            large = queue.get()
            pause = Pacer()  # the wait was no work
            while large.let_go():
                pause()

    threading.Thread(target=free, name="release", daemon=True).start()
    return queue.put


def _keep_returning_memory() -> None:
    while True:
        due, limit = Deadline(_RETURN_INTERVAL_S), (resident_bytes() or 0) + _RETURN_GROWTH_BYTES
        while not due.expired and (resident_bytes() or 0) < limit:
            time.sleep(_GROWTH_POLL_INTERVAL_S)
        return_free_memory()


@cache
def tune_gc() -> None:
    """Apply these settings, once. They are only for a process that a citizen has to itself."""
    gc.callbacks.append(FreezeAfterSlowCollection())
    gc.freeze()  # the imported modules stay in use
    set_release_handler(start_release_thread())
    threading.Thread(target=_keep_returning_memory, name="free memory", daemon=True).start()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
