"""Programs that embed the island "shop", for tests of the processes beside them."""

import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from tests.support.soon import until

HEAD = """\
import os, sys, time
import paxos_ray

def note(text):
    with open("notes", "a") as notes:
        print(text, file=notes)
"""


class Programs:
    """Runs programs in `folder`. Each has a process group, which is killed at the end."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._started: list[subprocess.Popen] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._started:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()

    def write(self, name: str, source: str) -> None:
        """Write a module that can use `note`."""
        draft = self.folder / f"{name}.new"  # a reloader must not see half of the file
        draft.write_text(HEAD + textwrap.dedent(source))
        draft.replace(self.folder / name)

    def start(self, *arguments: str, inside: Sequence[str] = (), **options) -> subprocess.Popen:
        """Start Python with these arguments, through the command `inside` if it is given."""
        with (self.folder / "output").open("a") as output:
            options = {"stdout": output, "stderr": output, "stdin": subprocess.DEVNULL, **options}
            process = subprocess.Popen(
                [*inside, sys.executable, *arguments], cwd=self.folder, process_group=0, **options
            )
        self._started.append(process)
        return process

    @property
    def notes(self) -> list[str]:
        """The lines that the programs have noted."""
        path = self.folder / "notes"
        return path.read_text().splitlines() if path.exists() else []

    @property
    def output(self) -> str:
        """What the programs have printed."""
        return (self.folder / "output").read_text()

    def await_note(self, text: str) -> None:
        """Wait until a program has noted this."""
        until(lambda: text in self.notes, lambda: (text, self.notes, self.output))
