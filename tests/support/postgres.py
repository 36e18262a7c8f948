"""A local PostgreSQL server with its data in a temporary directory."""

import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.soon import SOON_S, attempts

DEBIAN_PROGRAMS = Path("/usr/lib/postgresql")


class Postgres:
    """A server with one empty database, which its user can open without a password."""

    host = "127.0.0.1"
    user = "postgres"
    database = "postgres"

    def __init__(self, programs: Path, folder: Path) -> None:
        self._programs = programs
        self._data = folder / "data"
        self._log = folder / "log"
        self._process: subprocess.Popen[bytes] | None = None
        self._options: dict[str, Any] = {"cwd": folder}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            account = pwd.getpwnam("nobody")
            os.chown(folder, account.pw_uid, account.pw_gid)
            self._options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
        arguments = ["--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        initdb = self._spawn("initdb", f"--username={self.user}", *arguments)
        assert initdb.wait() == 0, self._log.read_text()
        with socket.socket() as probe:
            probe.bind((self.host, 0))
            self.port: int = probe.getsockname()[1]

    @property
    def url(self) -> str:
        """The URL for psycopg."""
        return f"postgresql://{self.user}@{self.host}:{self.port}/{self.database}"

    @property
    def sqlalchemy_url(self) -> str:
        """The URL for SQLAlchemy, with psycopg as its driver."""
        return self.url.replace("postgresql", "postgresql+psycopg", 1)

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        self._process = self._spawn(
            "postgres",
            f"--listen_addresses={self.host}",
            f"--port={self.port}",
            "--unix_socket_directories=",
            "--fsync=off",
        )
        is_ready = [self._programs / "pg_isready", "--quiet", f"--dbname={self.url}"]
        for _ in attempts(self._log.read_text):
            assert self._process.poll() is None, self._log.read_text()
            if subprocess.run(is_ready, check=False).returncode == 0:
                return

    def stop(self) -> None:
        """Close all connections and stop the server."""
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)  # PostgreSQL's "fast shutdown"
            self._process.wait(SOON_S)
            self._process = None

    def restart(self) -> None:
        """Restart the server with the same data and port."""
        self.stop()
        self.start()

    def _spawn(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        command = [self._programs / program, "-D", self._data, *arguments]
        with self._log.open("a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, **self._options)


@contextmanager
def postgres_server() -> Iterator[Postgres]:
    """Run a dedicated server, or skip the test if PostgreSQL is not installed."""
    initdb = max(DEBIAN_PROGRAMS.glob("*/bin/initdb"), default=None) or shutil.which("initdb")
    if initdb is None:
        pytest.skip("PostgreSQL is not installed")
    # Avoid `tmp_path`, which other users cannot access.
    with tempfile.TemporaryDirectory(prefix="postgres-") as folder:
        server = Postgres(Path(initdb).resolve().parent, Path(folder))
        try:
            server.start()
            yield server
        finally:
            server.stop()
