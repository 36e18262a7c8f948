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
        return
    printed: str | None = None
    due = real_time.monotonic()

    def print_line(text: str) -> None:
        """Print a line when the progress changes, since a file or pipe cannot show a spinner."""
        nonlocal printed, due
        now = real_time.monotonic()
        if text == printed or now < due:
            return
        printed = text
        due = now + LINE_INTERVAL_S
        with contextlib.suppress(OSError):  # a closed pipe must not interrupt the operation
            sys.stderr.write(f"{escaped(task)}: {escaped(text)}\n")
            sys.stderr.flush()

    yield print_line
