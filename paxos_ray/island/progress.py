"""Tracks a long operation's progress and summarizes it in one line."""

from collections.abc import Iterable, Iterator

from paxos_ray.wire.reports import Progress

GROUP_FROM = 4
"""When at least this many citizens have the same progress, they are counted, not listed."""


class CopyWatch:
    """Detects progress in state copies.

    A copy that fails and restarts counts as progressing only once it gets further than before.
    Otherwise, a wait could last forever.
    """

    def __init__(self) -> None:
        self._acclimated: tuple[str, ...] = ()
        self._copied_bytes = 0

    def has_advanced(self, progress: Progress) -> bool:
        """Return whether a copy got further than any since a citizen last received the state."""
        acclimated = () if progress.government is None else progress.government.acclimated
        before = self._copied_bytes if {*acclimated} <= {*self._acclimated} else 0
        self._acclimated = acclimated
        self._copied_bytes = max(before, progress.copied_bytes)
        return progress.copied_bytes > before


def summary(progress: Progress) -> str:
    """Summarize the progress in one line."""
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
    """Yield the "id progress" lines in `underway`, collapsing similar ones.

    `GROUP_FROM` or more lines with the same progress are replaced by a count.
    """
    by_progress: dict[str, list[str]] = {}
    for line in underway:
        by_progress.setdefault(line.partition(" ")[2], []).append(line)
    for progress, lines in by_progress.items():
        if len(lines) < GROUP_FROM:
            yield from lines
        else:
            yield f"{len(lines)} citizens: each {progress}"
