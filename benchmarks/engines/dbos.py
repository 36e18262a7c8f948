"""DBOS on a new PostgreSQL server. Each caller is a thread, in which DBOS executes the workflow.

DBOS leaves retention to a separate service, so a thread deletes the old workflows here.
"""

from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from threading import Event, Thread
from time import perf_counter
from typing import Any

from benchmarks.engines.engine import Engine, Load
from benchmarks.short_runs.dbos import postgres_programs, start_postgres

_DELETION_INTERVAL_S = 1.0


def start(stack: ExitStack, _directory: Path, keep_s: float) -> Engine:
    """Start PostgreSQL and DBOS, which stop when `stack` is closed."""
    programs = postgres_programs()
    assert programs is not None
    library = import_module("dbos").DBOS
    url = start_postgres(stack, programs)
    config = {"name": "benchmark", "system_database_url": url, "log_level": "ERROR"}
    library(config=config | {"enable_otlp": False})
    step = library.step()(lambda number: number)

    def chain(steps: int) -> Any:
        for number in range(steps):
            step(number)
        return library.workflow_id

    workflow = library.workflow()(chain)
    library.launch()
    stack.callback(library.destroy, destroy_registry=True)
    retention = _Retention(stack, library, keep_s)

    def call(steps: int, deadline: float) -> int:
        runs = 0
        while perf_counter() < deadline:
            retention.note_end(workflow(steps))
            runs += 1
        return runs

    def execute(load: Load) -> int:
        deadline = perf_counter() + load.seconds
        with ThreadPoolExecutor(load.callers) as pool:
            callers = [pool.submit(call, load.steps, deadline) for _ in range(load.callers)]
        return sum(each.result() for each in callers)

    return Engine(execute, count_expired=lambda: retention.deleted)


class _Retention:
    """Deletes workflows `keep_s` after they end, in batches, until `stack` is closed."""

    def __init__(self, stack: ExitStack, library: Any, keep_s: float) -> None:
        self.deleted = 0
        self._library = library
        self._keep_s = keep_s
        self._due_times: deque[tuple[float, str]] = deque()
        self._stopped = Event()
        thread = Thread(target=self._delete_regularly)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._stopped.set)

    def note_end(self, id: str) -> None:
        """Schedule a workflow's deletion."""
        self._due_times.append((perf_counter() + self._keep_s, id))

    def _delete_regularly(self) -> None:
        while not self._stopped.wait(_DELETION_INTERVAL_S):
            ids = []
            while self._due_times and self._due_times[0][0] < perf_counter():
                _, id = self._due_times.popleft()
                ids.append(id)
            if ids:
                self._library.delete_workflows(ids)
                self.deleted += len(ids)
