"""Starts one of the two programs, and calls its functions."""

import os
import sys
from pathlib import Path
from subprocess import PIPE, Popen
from time import perf_counter
from typing import Self

ISLAND = "island"
DBOS = "dbos"

_ROOT = Path(__file__).parents[2]


class Program:
    """A new interpreter that runs the program for `system` in `folder`.

    The program imports nothing from the benchmarks, so it starts like a user's script. It prints a
    line after its first one-step run. It then reads one function call per line, prints a number for
    each, and exits at the end of its input.
    """

    def __init__(self, system: str, folder: Path, *options: str) -> None:
        script = Path(__file__).with_name(f"with_{system}.py")
        variables = {**os.environ, "PYTHONPATH": str(_ROOT)}
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        began = perf_counter()
        self._process = Popen(
            [sys.executable, script, folder, *options],
            stdin=PIPE,
            stdout=PIPE,
            text=True,
            env=variables,
        )
        self._read()
        self.start_s = perf_counter() - began

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.communicate()

    def call(self, function: str, *arguments: int) -> float:
        """Call one of the program's functions."""
        print(function, *arguments, file=self._process.stdin, flush=True)
        return self._read()

    def peak_mb(self) -> float:
        """Return the process's peak memory usage."""
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._process.kill()

    def _read(self) -> float:
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"the program exited with code {self._process.wait()}")
        return float(line)
