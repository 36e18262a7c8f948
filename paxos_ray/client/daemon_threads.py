"""An executor that works until the program exits, without keeping it alive.

When the main thread finishes, Python joins the threads of every `ThreadPoolExecutor` and stops them
from accepting new work. At that point, an embedded island's steps may be hung, or may still be
running on behalf of other threads.
"""

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, override

type _Job = tuple[Future[Any], Callable[[], Any]]


class DaemonThreads(ThreadPoolExecutor):
    """An executor that manages its own daemon threads, which exit on `shutdown`.

    It subclasses `ThreadPoolExecutor` only because event loops require this of their default
    executor.
    """

    def __init__(self, max_workers: int | None = None, thread_name_prefix: str = "") -> None:
        self._limit = max_workers or min(32, (os.cpu_count() or 1) + 4)
        self._prefix = thread_name_prefix
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._workers: list[threading.Thread] = []
        self._unfinished_jobs = 0
        self._is_closed = False

    @override
    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        with self._lock:
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._unfinished_jobs >= len(self._workers) < self._limit:
                name = f"{self._prefix}_{len(self._workers)}"
                worker = threading.Thread(target=self._work, name=name, daemon=True)
                worker.start()
                self._workers.append(worker)
            self._unfinished_jobs += 1
            self._jobs.put((future, partial(function, *args, **kwargs)))
        return future

    @override
    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        with self._lock:
            self._is_closed = True
        with suppress(Empty):
            while cancel_futures and (job := self._jobs.get_nowait()) is not None:
                job[0].cancel()
        self._jobs.put(None)
        for worker in self._workers if wait else ():
            worker.join()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            self._run(*job)
            del job
        self._jobs.put(None)  # pass the stop signal on to the next thread

    def _run(self, future: Future[Any], call: Callable[[], Any]) -> None:
        settle: Callable[[], object] = bool
        if future.set_running_or_notify_cancel():
            try:
                settle = partial(future.set_result, call())
            except BaseException as error:  # noqa: BLE001 - reported through the future
                settle = partial(future.set_exception, error)
        with self._lock:  # before settling, so the caller's next job finds this thread idle
            self._unfinished_jobs -= 1
        settle()
        del future, call, settle  # an exception's traceback references this frame
