"""Shows the progress of a long operation on stderr."""

import contextlib
import sys
from collections.abc import Callable, Iterator

from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system import real_time

LINE_INTERVAL_S = 2.0
"""The minimum interval between lines written to a file or a pipe."""


@contextlib.contextmanager
def display(task: str, show: bool | None) -> Iterator[Callable[[str], None]]:
    """Show a task's name on stderr and yield a function that reports its progress.

    `show` turns the display on or off. If it is None, the display is on when stderr is a terminal.
    """
    if not (sys.stderr.isatty() if show is None else show):
        yield lambda text: None
        return
    from rich.console import Console

    console = Console(stderr=True)
    if console.is_terminal or console.is_jupyter:
        with console.status(task) as status:
            yield lambda text: status.update(f"{task}: {text}")
    else:
        yield _ProgressLines(task).report


class _ProgressLines:
    """Prints a line when the progress changes, since a file or pipe cannot show a spinner."""

    def __init__(self, task: str) -> None:
        self._task = task
        self._printed: str | None = None
        self._due = real_time.monotonic()

    def report(self, text: str) -> None:
        now = real_time.monotonic()
        if text == self._printed or now < self._due:
            return
        self._printed = text
        self._due = now + LINE_INTERVAL_S
        with contextlib.suppress(OSError):  # a closed pipe must not interrupt the operation
            sys.stderr.write(f"{escaped(self._task)}: {escaped(text)}\n")
            sys.stderr.flush()
