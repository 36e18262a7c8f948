"""Tells an embedded island which groups its process uses, since it starts their hosts only then."""

from __future__ import annotations

from collections.abc import Callable

lazy_hosts: dict[str, Callable[[str], None]] = {}
"""For the name of each embedded island, the function that takes the name of a used group. It is for
any thread, and does not wait. Frequent callers first check that there is any."""


def note_use(island: str, group: str) -> None:
    """Something needs the hosts of a group."""
    if (notify := lazy_hosts.get(island)) is not None:
        notify(group)
