"""The files of the guide to FastAPI pass their tests, and work in development and in production."""

from __future__ import annotations

import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

import paxos_ray
from tests.shown import ROOT, programs
from tests.support.soon import SOON_S, attempts, until

pytestmark = pytest.mark.slow

PAGE = "docs/fastapi.md"
DEVELOP, ORDER, CONFIRM, TEST, DEPLOY = (
    block.splitlines()
    for block in re.findall(r"```sh\n(.*?)```", (ROOT / PAGE).read_text(), re.DOTALL)
)
STARTED = "Application startup complete"


class Project:
    """The guide's files in a `folder`, with another name for the `island`, and another `port`."""

    def __init__(self, folder: Path, island: str, port: int) -> None:
        self.folder = folder
        self._island = island
        self._port = port
        self._log = folder / "server.log"
        self._exports = ""
        self.variables = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTEST_ADDOPTS": "",
            "RAY_ADDRESS": "127.0.0.1:9",  # so that "auto" finds no cluster of another test
            "UVICORN_PORT": str(port),
            "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "600",  # or it kills a worker that is slow
            "no_proxy": "*",
        }
        (folder / "shop").mkdir()
        (folder / "shop/__init__.py").touch()
        for program in programs(PAGE):
            (folder / program.split()[1]).write_text(program.replace('"shop"', repr(island)))

    @property
    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def run(self, commands: list[str]) -> None:
        """Each command must succeed, and print what its comment says."""
        for command in commands:
            if command.startswith("export "):
                self._exports += f"{command}\n"
            else:
                succeeded, output = self._try(command)
                assert succeeded, output

    def request(self, commands: list[str]) -> None:
        """Like `run`, but it repeats a request, as a client does after a 504 or a restart."""
        for command in commands:
            for _ in attempts(lambda: self.log, pause_s=0.5):
                if self._try(command)[0]:
                    break

    @contextmanager
    def serving(self, commands: list[str], workers: int) -> Iterator[None]:
        """Run these commands, of which the last is the server. Its workers must stop in order."""
        self.run(commands[:-1])
        with self._log.open("w") as log:
            server = subprocess.Popen(
                self._in_shell(f"exec env {commands[-1]}"),
                cwd=self.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            until(lambda: self.log.count(STARTED) >= workers, lambda: self.log)
            yield
            server.terminate()
            server.wait(SOON_S)
            assert self.log.count("Application shutdown complete") >= workers, self.log
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()

    def payments(self, database: str) -> list[int]:
        with closing(sqlite3.connect(self.folder / database)) as connection:
            return [cents for (cents,) in connection.execute("SELECT cents FROM payments")]

    def _try(self, command: str) -> tuple[bool, str]:
        done = subprocess.run(
            self._in_shell(command),
            cwd=self.folder,
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
        )
        succeeded = done.returncode == 0 and command.partition("  # ")[2] in done.stdout
        return succeeded, done.stdout + done.stderr

    def _in_shell(self, command: str) -> list[str]:
        command = command.replace("localhost:8000", f"127.0.0.1:{self._port}")
        return ["bash", "-ec", self._exports + command.replace(" shop ", f" {self._island} ")]


@pytest.fixture
def port() -> Iterator[int]:
    """It is bound but not listening, which keeps other tests from getting it."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def test_its_tests(tmp_path: Path, port: int) -> None:
    Project(tmp_path, "shop", port).run(TEST)


def test_a_run_goes_on_through_a_reload(tmp_path: Path, port: int) -> None:
    project = Project(tmp_path, "shop", port)
    module = tmp_path / "shop/orders.py"
    edited = module.read_text().replace("* 100", "* 2_500")
    with project.serving(DEVELOP, workers=1):
        project.request(ORDER)
        for attempt in attempts(lambda: project.log):
            if "Reloading" in project.log:
                break
            if attempt % 40 == 0:  # repeated, since the reloader may not be watching yet
                (tmp_path / "edited").write_text(edited)
                (tmp_path / "edited").replace(module)  # so that no import finds it empty
        until(lambda: project.log.count(STARTED) > 1, lambda: project.log)
        project.request(CONFIRM)
    assert project.payments("development.db") == [5_000]


def test_production(cluster: str, name: str, tmp_path: Path, port: int) -> None:
    project = Project(tmp_path, name, port)
    project.variables["RAY_ADDRESS"] = cluster
    with project.serving(DEPLOY, workers=2):
        project.request(ORDER + CONFIRM)
    assert project.payments("production.db") == [200]

    paxos_ray.attach(name).shutdown()
    files = [path for path in (tmp_path / "production-state").rglob("*") if path.is_file()]
    stored = b"".join(path.read_bytes() for path in files)
    assert b"PAYMENT_KEY" in stored
    assert b"production-key" not in stored
