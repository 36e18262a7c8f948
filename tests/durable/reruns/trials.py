"""One execution of a program: the faults that it meets, and the notes that it takes.

Both are kept in files, so that they survive a host and are not affected by idempotency keys.
"""

import json
import os
import time
from dataclasses import dataclass
from typing import Any

RETRY, CRASH = "retry", "crash"

_POLL_INTERVAL_S = 0.005


@dataclass(frozen=True)
class Fault:
    """Strikes once at a point. A retry raises `ConnectionError`, and a crash kills the host."""

    kind: str
    point: str

    def __str__(self) -> str:
        return f"a {self.kind} at {self.point!r}"


@dataclass(frozen=True)
class Trial:
    """Its `name` is a prefix of the keys and names of everything that the execution changes."""

    folder: str
    name: str
    faults: tuple[Fault, ...] = ()

    def note(self, subject: str, *details: Any) -> None:
        with open(self._path("notes"), "a") as file:
            file.write(json.dumps([subject, *details]) + "\n")

    def notes(self, subject: str) -> list[tuple[Any, ...]]:
        with open(self._path("notes"), "a+") as file:
            file.seek(0)
            rows = [json.loads(line) for line in file if line.endswith("\n")]
        return [tuple(row[1:]) for row in rows if row[0] == subject]

    def reach(self, point: str) -> None:
        """Let the next fault at this point strike. For a crash, wait until the host is killed."""
        for index, fault in enumerate(self.faults):
            if fault.point == point and self._claim(f"fault {index}"):
                if fault.kind == RETRY:
                    raise ConnectionError(point)
                self.note("victim", os.getpid())
                while not self._has("killed"):
                    time.sleep(_POLL_INTERVAL_S)

    def pending_faults(self) -> list[Fault]:
        return [fault for i, fault in enumerate(self.faults) if not self._has(f"fault {i}")]

    def release(self) -> None:
        """Let the thread of a killed host continue. On a test island, it outlives the host."""
        self._claim("killed")

    def _claim(self, mark: str) -> bool:
        try:
            open(self._path(mark), "x").close()
        except FileExistsError:
            return False
        return True

    def _has(self, mark: str) -> bool:
        return os.path.exists(self._path(mark))

    def _path(self, suffix: str) -> str:
        return os.path.join(self.folder, f"{self.name} {suffix}")
