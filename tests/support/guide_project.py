"""Follows a web framework guide by writing its files and running its shell commands."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.shown import ROOT, programs
from tests.support.soon import SOON_S, attempts, until


def shell_blocks(page: str) -> list[list[str]]:
    text = (ROOT / page).read_text()
    return [block.splitlines() for block in re.findall(r"```sh\n(.*?)```", text, re.DOTALL)]


class GuideProject:
    """A guide's files in `folder`, with the island name and port substituted."""

    started: str
    stopped: str
    """The lines that each of the server's processes logs."""

    def __init__(self, folder: Path, island: str, port: int) -> None:
        self.folder = folder
        self._island = island
        self._port = port
        self._log = folder / "server.log"
        self._exports = ""
        self.variables = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTEST_ADDOPTS": "",
            "RAY_ADDRESS": "127.0.0.1:9",  # keeps "auto" from finding another test's cluster
            "UVICORN_PORT": str(port),
            "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": "600",  # otherwise it kills slow workers
            "no_proxy": "*",
        }

    def add_files(self, page: str) -> None:
        for program in programs(page):
            with (self.folder / program.split()[1]).open("a") as file:
                file.write(program.replace('"shop"', repr(self._island)))

    @property
    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def run(self, commands: list[str]) -> None:
        """Run commands, checking that each succeeds and prints what its comment says."""
        for command in commands:
            if command.startswith(("export ", "unset ")):
                self._exports += f"{command}\n"
            else:
                succeeded, output = self._try(command)
                assert succeeded, output

    def request(self, commands: list[str]) -> None:
        """Run commands like `run`, but retry each as a client would after a 504 or a restart."""
        for command in commands:
            for _ in attempts(lambda: self.log, pause_s=0.5):
                if self._try(command)[0]:
                    break

    @contextmanager
    def serving(self, commands: list[str], workers: int) -> Iterator[None]:
        """Run commands, the last of which is the server. Its workers must shut down cleanly."""
        background = "".join(command for command in commands if command.endswith("&"))
        self.run([command for command in commands[:-1] if not command.endswith("&")])
        with self._log.open("w") as log:
            server = subprocess.Popen(
                self._in_shell(f"{background} exec env {commands[-1]}"),
                cwd=self.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            until(lambda: self.log.count(self.started) >= workers, lambda: self.log)
            yield
            server.terminate()
            server.wait(SOON_S)
            assert self.log.count(self.stopped) >= workers, self.log
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()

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


@contextmanager
def reserved_port() -> Iterator[int]:
    """Yield a port that is bound but not listening, so that other tests cannot take it."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]
