"""Describes the progress of a long operation in one line, and shows it on stderr."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator

from paxos_ray.wire.reports import Progress

GROUP_FROM = 4
"""From this number on, citizens with the same progress are counted instead of listed."""


def summary(progress: Progress) -> str:
    """The progress in one line."""
    wanted = progress.target.citizens
    seats = progress.settings.seats(wanted)
    government = progress.government
    if government is None:
        return f"no leader yet; the target is {wanted} citizens"
    overview = (
        f"{len(government.citizens)} of {wanted} citizens ({len(government.acclimated)} caught "
        f"up), {len(government.parliament)} of {seats} voters, government {government.position}"
    )
    return "; ".join((overview, *_grouped(progress.underway)))


def _grouped(underway: Iterable[str]) -> Iterator[str]:
    """The lines of `underway`, each of the form "id progress". If `GROUP_FROM` or more have the
    same progress, one line counts them."""
    by_progress: dict[str, list[str]] = {}
    for line in underway:
        by_progress.setdefault(line.partition(" ")[2], []).append(line)
    for progress, lines in by_progress.items():
        if len(lines) < GROUP_FROM:
            yield from lines
        else:
            yield f"{len(lines)} citizens: each {progress}"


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
