"""Runs a citizen's recurring background jobs on threads that it reuses.

glibc assigns each new thread to one of its arenas, of which there are eight per core, and an arena
keeps the largest buffers that were freed in it. If every checkpoint had a new thread, each arena
would eventually hold a checkpoint's worth of memory.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

from paxos_ray.client.daemon_threads import DaemonThreads
from paxos_ray.system.logs import log


class Background:
    """Keeps separate threads for each kind of job, so that no kind waits for another."""

    def __init__(self) -> None:
        self._pools: dict[str, DaemonThreads] = {}
        self._lock = threading.Lock()
        self._is_stopped = False

    def start(self, kind: str, job: Callable[[], object], max_threads: int = 1) -> Future[None]:
        """Run `job` on an idle thread of its kind, and log any exception that it raises.

        If all are busy, the job gets a new thread, or waits once there are `max_threads`. Raises
        `RuntimeError` if no thread can be started.
        """
        with self._lock:
            if self._is_stopped:
                raise RuntimeError("the citizen has stopped")
            if kind not in self._pools:
                self._pools[kind] = DaemonThreads(max_threads, kind)
            return self._pools[kind].submit(partial(_run, kind, job))

    def stop(self) -> None:
        """Let the threads exit once they have finished their jobs. Never blocks."""
        with self._lock:
            self._is_stopped = True
            for pool in self._pools.values():
                pool.shutdown(wait=False)


def _run(kind: str, job: Callable[[], object]) -> None:
    try:
        job()
    except Exception:
        log.exception("a background job failed: %s", kind)
