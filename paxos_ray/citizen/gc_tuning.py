"""Keeps memory management pauses short in a citizen's process.

**Garbage collection.** To find unreachable reference cycles, Python stops the world and scans all
objects, which takes 100 ms per million lists, dicts or instances. After a full collection that
takes longer than `SLOW_COLLECTION_S`, all existing objects are excluded from future collections
(`gc.freeze`). The trade-off is that a frozen object in a reference cycle stays in memory until the
process exits. All other objects, including cycles of newer objects, are freed as usual. Standard
objects have no cycles. A user's object that drops many parts that refer to each other should break
the references first (`part.parent = None`).

**Large values** are freed incrementally in a separate thread. See `machines.paging.deferred_free`.

**Free memory** is returned to the OS once a minute and whenever the process has grown. glibc reuses
memory only in the heap of the thread that allocated it, so a state that one thread loads and
another overwrites would otherwise use twice its size. Returning memory can block other threads for
0.1 s per GB.

**Threads.** A thread that loads or pickles a state runs for a long time, while threads that serve
calls need the GIL several times per call. They get it after 1 ms instead of Python's default of 5
ms.
"""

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
from paxos_ray.system.resources import resident_bytes, return_free_memory

SLOW_COLLECTION_S = 0.01
"""If a full collection uses more CPU time than this, later ones skip all existing objects."""

SWITCH_INTERVAL_S = 0.001
"""How long a thread waits before the running thread must release the GIL."""

_RETURN_INTERVAL_S = 60.0
_RETURN_GROWTH_BYTES = 64 << 20
_GROWTH_POLL_INTERVAL_S = 0.5
_OLDEST_GENERATION = 2


class FreezeAfterSlowCollection:
    """A `gc.callbacks` entry that freezes all objects after a slow full collection."""

    def __init__(self) -> None:
        self._began = 0.0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        """Handle the start or end of a collection."""
        if info["generation"] < _OLDEST_GENERATION:
            return
        if phase == "start":
            self._began = time.thread_time()
        elif time.thread_time() - self._began > SLOW_COLLECTION_S:
            gc.freeze()


def start_release_thread() -> Callable[[Large], None]:
    """Start a thread that frees large values and return a function that submits one."""
    queue: SimpleQueue[Large] = SimpleQueue()

    def free() -> None:
        while True:
            large = queue.get()
            pause = Pacer()  # time spent waiting does not count as work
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
    """Apply this module's settings once. Use only in a process dedicated to a citizen."""
    gc.callbacks.append(FreezeAfterSlowCollection())
    gc.freeze()  # the imported modules stay in use
    set_release_handler(start_release_thread())
    threading.Thread(target=_keep_returning_memory, name="free memory", daemon=True).start()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
