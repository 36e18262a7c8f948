"""Lets a queue or a rate limiter pass over a waiter that does not claim what it was offered.

A waiter that opts in holds nothing until its claim is acknowledged, so passing over a live one
costs only its place: it asks again, and receives a higher number. When an offer lapses, the
session's other unclaimed requests in the object end too, so a dead process causes one delay.
"""

from collections.abc import Callable, Hashable
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural

PASSED: Final = "passed"
"""The event for a request that was passed over, and the result of confirming it."""


class _Terms(NamedTuple):
    claim_ms: int
    group: Hashable
    lapses: int | None  # the stamp, once there is an offer


class Offers:
    """The unclaimed requests of one object that may be passed over.

    The requests of a *group*, which is usually a session, lapse together.
    """

    __slots__ = ("_by_group", "_by_time", "_terms")

    def __init__(self) -> None:
        self._terms: dict[int, _Terms] = {}  # by ticket, in order
        self._by_time: Pages[tuple[int, int], None] = Pages()  # (stamp, ticket)
        self._by_group: dict[Hashable, dict[int, None]] = {}  # tickets, in order

    def __bool__(self) -> bool:
        return bool(self._terms)

    def expect(self, ticket: int, claim_ms: int, group: Hashable) -> None:
        """Record that a waiting request will claim its offer within this time."""
        self._terms[ticket] = _Terms(claim_ms, group, None)
        self._by_group.setdefault(group, {})[ticket] = None

    def make(self, ticket: int, stamp: int) -> None:
        """Start the time for a request's claim, if it opted in."""
        if (terms := self._terms.get(ticket)) is not None:
            self._lapse_at(ticket, stamp + terms.claim_ms)

    def forget(self, ticket: int) -> int | None:
        """Record that a request was claimed or has ended. Returns its `claim_ms`, if it had one."""
        if (terms := self._terms.pop(ticket, None)) is None:
            return None
        if terms.lapses is not None:
            del self._by_time[terms.lapses, ticket]
        del self._by_group[terms.group][ticket]
        if not self._by_group[terms.group]:
            del self._by_group[terms.group]
        return terms.claim_ms

    def give_up(self, group: Hashable, stamp: int) -> None:
        """Let a group's requests lapse now."""
        if group in self._by_group:
            self._lapse_at(next(iter(self._by_group[group])), stamp)

    def due(self) -> int | None:
        """Return the stamp at which the next offer lapses, or None."""
        return self._by_time.first()[0][0] if self._by_time else None

    def take_lapsed(self, stamp: int) -> list[int]:
        """Forget and return the requests to pass over now. Any excess for one entry stays due."""
        passed: list[int] = []
        while (due := self.due()) is not None and due <= stamp:
            (_, lapsed), _ = self._by_time.first()
            tickets = self._by_group[self._terms[lapsed].group]
            for ticket in list(islice(tickets, MAX_ENDED_PER_ENTRY + 1)):
                if len(passed) == MAX_ENDED_PER_ENTRY:
                    self._lapse_at(ticket, stamp)
                    return passed
                self.forget(ticket)
                passed.append(ticket)
        return passed

    def snapshot(self) -> dict[int, tuple[int, int | None]]:
        """Return each ticket's time for a claim, and the stamp at which its offer lapses."""
        return {ticket: (terms.claim_ms, terms.lapses) for ticket, terms in self._terms.items()}

    def load(self, snapshot: Any, group_of: Callable[[int], Hashable]) -> None:
        """Populate a new object. A malformed snapshot may raise any exception."""
        for ticket, (claim_ms, lapses) in snapshot.items():
            self.expect(ticket, natural(claim_ms), group_of(ticket))
            if lapses is not None:
                self._lapse_at(ticket, natural(lapses))

    def _lapse_at(self, ticket: int, stamp: int) -> None:
        terms = self._terms[ticket]
        if terms.lapses is not None:
            stamp = min(stamp, terms.lapses)
            del self._by_time[terms.lapses, ticket]
        self._terms[ticket] = terms._replace(lapses=stamp)
        self._by_time[stamp, ticket] = None


def earliest(*stamps: int | None) -> int | None:
    """Return the earliest of the stamps that are not None."""
    return min([stamp for stamp in stamps if stamp is not None], default=None)
