"""Runs the benchmark in DBOS, on a new PostgreSQL server with default settings on loopback.

DBOS opens no ports, and sends no data without a Conductor key.
"""

import os
import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any

from benchmarks.short_runs.caller import BATCH, CALLERS, RESULT_BYTES

INSTALL = "pip install dbos, and apt install postgresql"

_COPY_RUNS = """
    INSERT INTO dbos.{table}
    SELECT copy.* FROM (SELECT * FROM dbos.{table} LIMIT 1) sample, generate_series(1, {runs}) n,
    jsonb_populate_record(NULL::dbos.{table},
        to_jsonb(sample) || jsonb_build_object('workflow_uuid', md5(n::text))) copy
"""
_TABLES_OF_RUNS = """
    SELECT table_name FROM information_schema.columns
    WHERE table_schema = 'dbos' AND column_name = 'workflow_uuid'
    ORDER BY table_name != 'workflow_status'
"""


def postgres_programs() -> Path | None:
    """Return Debian's PostgreSQL binary directory, or None if it or DBOS is missing."""
    found = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return found.parent if found and find_spec("dbos") else None


class DbosOnPostgres:
    """The DBOS counterpart of `caller.Subject`. Closing `stack` stops it."""

    def __init__(self, stack: ExitStack, programs: Path) -> None:
        self._url = start_postgres(stack, programs)
        self._dbos: Any = import_module("dbos").DBOS
        config = {"name": "benchmark", "system_database_url": self._url, "log_level": "ERROR"}
        self._dbos(config=config | {"enable_otlp": False})
        step = self._dbos.step()(lambda: os.urandom(RESULT_BYTES))

        def job() -> None:
            step()

        self._job = self._dbos.workflow()(job)
        self._dbos.launch()
        stack.callback(self._dbos.destroy)

    def fill(self, runs: int) -> None:
        """Add copies of a real run."""
        self.one_caller(1)
        with import_module("psycopg").connect(self._url, autocommit=True) as db:
            for (table,) in db.execute(_TABLES_OF_RUNS).fetchall():
                db.execute(_COPY_RUNS.format(table=table, runs=runs))
            db.execute("VACUUM ANALYZE")
            db.execute("CHECKPOINT")

    def batches(self, runs: int) -> float:
        """Return runs per second when started in a loop. Each start waits for its write."""
        began = perf_counter()
        for left in range(runs, 0, -BATCH):
            for handle in [self._dbos.start_workflow(self._job) for _ in range(min(left, BATCH))]:
                handle.get_result()
        return runs / (perf_counter() - began)

    def many_callers(self, runs: int, callers: int = CALLERS) -> float:
        """Return runs per second when `callers` threads call the workflow."""
        began = perf_counter()
        with ThreadPoolExecutor(callers) as pool:
            list(pool.map(lambda _: self._job(), range(runs)))
        return runs / (perf_counter() - began)

    def one_caller(self, runs: int) -> float:
        """Run the `many_callers` workload with a single caller."""
        return self.many_callers(runs, callers=1)


def start_postgres(stack: ExitStack, programs: Path) -> str:
    """Start a PostgreSQL server and return its URL. The server cannot run as root."""
    folder = Path(stack.enter_context(TemporaryDirectory(dir="."))).resolve()
    user = "postgres" if os.geteuid() == 0 else None
    password = token_hex(16)
    (folder / "password").write_text(password)
    if user is not None:
        shutil.chown(folder, user)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        _, port = probe.getsockname()

    def run(program: str, *arguments: str) -> None:
        command = [str(programs / program), "-D", "data", *arguments]
        subprocess.run(command, cwd=folder, user=user, stdout=subprocess.DEVNULL, check=True)

    run("initdb", "-U", "postgres", "-E", "UTF8", "-A", "scram-sha-256", "--pwfile", "password")
    run("pg_ctl", "-l", "log", "-o", f"-h 127.0.0.1 -p {port} -k ''", "start")
    stack.callback(run, "pg_ctl", "-m", "immediate", "stop")
    return f"postgresql://postgres:{password}@127.0.0.1:{port}/postgres"
