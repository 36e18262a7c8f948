"""Follows the progress of a long operation, and describes it in one line."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from paxos_ray.wire.reports import Progress

GROUP_FROM = 4
"""From this number on, citizens with the same progress are counted instead of listed."""


class CopyWatch:
    """Notices that copies of the state advance. One that fails and begins again does not advance
    until it is further than before, or a wait could last for ever."""

    def __init__(self) -> None:
        self._acclimated: tuple[str, ...] = ()
        self._copied_bytes = 0

    def has_advanced(self, progress: Progress) -> bool:
        """Whether a copy is further than any since a citizen last got the state."""
        acclimated = () if progress.government is None else progress.government.acclimated
        before = self._copied_bytes if {*acclimated} <= {*self._acclimated} else 0
        self._acclimated = acclimated
        self._copied_bytes = max(before, progress.copied_bytes)
        return progress.copied_bytes > before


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
