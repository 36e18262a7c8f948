"""A program with DBOS, whose SQLite file is in the folder that is its argument. See `Program`.

With these settings it opens no port, and sends nothing."""

# ruff: noqa: T201 - the benchmark reads its output

from __future__ import annotations

import os
import sys
from importlib import import_module
from time import perf_counter, process_time
from typing import Any

DBOS: Any = import_module("dbos").DBOS  # may not be installed


def increment(number: int) -> int:
    """The step."""
    return number + 1


def count(steps: int) -> int:
    """Take one step after the other."""
    number = 0
    for _ in range(steps):
        number = step(number)
    return number


def run(steps: int) -> float:
    """The seconds of one run."""
    began = perf_counter()
    assert workflow(steps) == steps
    return perf_counter() - began


def synchronous() -> int:
    """SQLite's setting in the connections of DBOS. From 2 on, it syncs each commit."""
    with instance._sys_db.engine.connect() as connection:  # noqa: SLF001 - it has no public way
        return int(connection.exec_driver_sql("PRAGMA synchronous").scalar())


def processor_s() -> float:
    """The processor time of all threads."""
    return process_time()


if __name__ == "__main__":
    os.makedirs(sys.argv[1], exist_ok=True)
    url = f"sqlite:///{sys.argv[1]}/dbos.sqlite"
    instance = DBOS(config={"name": "benchmark", "system_database_url": url, "log_level": "ERROR"})
    step = DBOS.step()(increment)
    workflow = DBOS.workflow()(count)
    DBOS.launch()
    print(run(1), flush=True)
    for line in sys.stdin:
        function, *arguments = line.split()
        print(globals()[function](*map(int, arguments)), flush=True)
    DBOS.destroy()
