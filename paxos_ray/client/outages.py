"""Tracks the workers that are unreachable or still starting, so that a timeout can explain itself.

Most waits do not know which client they belong to. A timeout therefore lists every current outage,
and each description names its island."""

from typing import NamedTuple

from paxos_ray.wire.errors import TimedOut


class Outage(NamedTuple):
    """An outage of an island's worker. Calls wait for the worker unless `is_overdue` is true."""

    description: str
    is_overdue: bool


outages: dict[tuple[object, str | None], Outage] = {}
"""The current outages, by `Link` and group. The group is None if the whole worker is down."""


def is_awaiting_worker(link: object, group: str) -> bool:
    """Return whether calls to this group are waiting for its worker."""
    outage = outages.get((link, None)) or outages.get((link, group))
    return outage is not None and not outage.is_overdue


def has_given_up(link: object) -> bool:
    """Return whether this link's worker has been down for longer than `attach` allows."""
    outage = outages.get((link, None))
    return outage is not None and outage.is_overdue


def timed_out(message: str, kind: type[TimedOut] = TimedOut) -> TimedOut:
    """Build a timeout error whose message also describes the current outages."""
    descriptions = dict.fromkeys(outage.description for outage in outages.copy().values())
    return kind("; ".join([message, *(text for text in descriptions if text not in message)]))
