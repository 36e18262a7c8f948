"""Lets a queue or a rate limiter pass over a waiter that does not claim what it was offered.

A waiter that opts in holds nothing until its claim is acknowledged, so passing over a live one
costs only its place: it asks again, and receives a higher number. When an offer lapses, the
session's other unclaimed requests in the object end too, so a dead process causes one delay.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, natural

PASSED: Final = "passed"
"""The event for a request that was passed over, and the result of confirming it."""


class _Terms(NamedTuple):
    claim_ms: int
    lapses: int | None  # the stamp, once there is an offer


class Offers:
    """The unclaimed requests of one object that may be passed over."""

    __slots__ = ("_by_time", "_terms")

    def __init__(self) -> None:
        self._terms: dict[int, _Terms] = {}  # by ticket, in order
        self._by_time: Pages[tuple[int, int], None] = Pages()  # (stamp, ticket)

    def __bool__(self) -> bool:
        return bool(self._terms)

    def expect(self, ticket: int, claim_ms: int) -> None:
        """Record that a waiting request will claim its offer within this time."""
        self._terms[ticket] = _Terms(claim_ms, None)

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
        return terms.claim_ms

    def give_up(self, numbers: Iterable[int], stamp: int) -> None:
        """Let the unclaimed requests among one session's numbers lapse now."""
        if (ticket := min((n for n in numbers if n in self._terms), default=None)) is not None:
            self._lapse_at(ticket, stamp)

    def due(self) -> int | None:
        """Return the stamp at which the next offer lapses, or None."""
        return self._by_time.first()[0][0] if self._by_time else None

    def take_lapsed(self, stamp: int, siblings: Callable[[int], Iterable[int]]) -> list[int]:
        """Forget and return the requests to pass over now.

        `siblings` returns all numbers of a ticket's session. Work that does not fit in one entry
        stays due.
        """
        passed: list[int] = []
        while (due := self.due()) is not None and due <= stamp:
            (_, lapsed), _ = self._by_time.first()
            for ticket in sorted(number for number in siblings(lapsed) if number in self._terms):
                if len(passed) == MAX_ENDED_PER_ENTRY:
                    self._lapse_at(ticket, stamp)
                    return passed
                self.forget(ticket)
                passed.append(ticket)
        return passed

    def snapshot(self) -> dict[int, tuple[int, int | None]]:
        """Return each ticket's time for a claim, and the stamp at which its offer lapses."""
        return {ticket: (claim_ms, lapses) for ticket, (claim_ms, lapses) in self._terms.items()}

    def load(self, snapshot: Any, exists: Callable[[int], bool]) -> None:
        """Populate a new object. A malformed snapshot may raise any exception."""
        for ticket, (claim_ms, lapses) in snapshot.items():
            assert exists(ticket)
            self.expect(ticket, natural(claim_ms))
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
