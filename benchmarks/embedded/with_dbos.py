"""The DBOS program. Its argument is the directory for the SQLite file. See `Program`.

With these settings, DBOS opens no ports and sends no data.
"""

# ruff: noqa: T201 - the benchmark reads its output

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
    """Run the steps sequentially."""
    number = 0
    for _ in range(steps):
        number = step(number)
    return number


def run(steps: int) -> float:
    """Return the duration of one run, in seconds."""
    began = perf_counter()
    assert workflow(steps) == steps
    return perf_counter() - began


def synchronous() -> int:
    """Return SQLite's sync level on DBOS's connections. Levels 2 and up sync every commit."""
    with instance._sys_db.engine.connect() as connection:  # noqa: SLF001 - no public API
        return int(connection.exec_driver_sql("PRAGMA synchronous").scalar())


def processor_s() -> float:
    """Return the CPU time of all threads."""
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
