"""Shows the progress of a long operation on stderr."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def display(task: str, show: bool | None) -> Iterator[Callable[[str], None]]:
    """Show the name of the `task` on stderr, and yield a function that adds its progress. `show`
    turns the display on or off; with None, it is on if stderr is a terminal."""
    if not (sys.stderr.isatty() if show is None else show):
        yield lambda text: None
        return
    from rich.console import Console

    with Console(stderr=True).status(task) as status:
        yield lambda text: status.update(f"{task}: {text}")
