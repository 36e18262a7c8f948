"""The calls that a leader has been given, until their results go back to the coordinator."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from paxos_ray.core import Position
from paxos_ray.core.messages import Outcome
from paxos_ray.wire import messages
from paxos_ray.wire.codec import is_long, reply_version, seal
from paxos_ray.wire.messages import CallResult, ClientAnswer, RelayedCall, TurnResult

KEPT_OWNERS = 8
"""The results for so many coordinators are kept. There is one at a time, with a deputy; the others
have ended."""

Given = tuple[str, RelayedCall]
"""A call, with the coordinator that has given it."""


class GivenCalls:
    """The open calls of one citizen. It leads, or has led when it was given them."""

    def __init__(self) -> None:
        self.results: defaultdict[str, list[CallResult]] = defaultdict(list)
        """By coordinator."""
        self._tickets: dict[int, Given] = {}  # by the Legislator's ticket
        self._unapplied: dict[Position, Given] = {}  # committed, by position

    def accepted(self, owner: str, call: RelayedCall, ticket: int, why: str | None) -> None:
        """The Legislator has accepted the call. `why` says for what it waits, if it has to."""
        self._tickets[ticket] = (owner, call)
        if why:
            self.ended(owner, call.number, messages.WAITS, why)

    def ended(self, owner: str, number: int, status: str, value: bytes | str) -> None:
        """Add the result of the call with this number, see `messages.CallResult`."""
        self.results[owner].append(CallResult(number, status, value))

    def decided(self, outcomes: Iterable[Outcome]) -> list[Given]:
        """These tickets are decided. Returns the reads that can be answered once the log has been
        applied up to its top."""
        reads: list[Given] = []
        for ticket, position in outcomes:
            given = self._tickets.pop(ticket, None)
            if given is None:
                continue
            owner, call = given
            if position is None:
                self.ended(owner, call.number, messages.RETRY, "")
            elif call.kind == messages.WRITE:
                self._unapplied[position] = given
            elif call.kind == messages.READ:
                reads.append(given)
            else:
                self.ended(owner, call.number, messages.DONE, str(position))
        return reads

    def applied(self, position: Position, replies: bytes, level: int) -> None:
        """The entry at this position was applied, with these encoded replies."""
        given = self._unapplied.pop(position, None)
        if given is not None:
            owner, call = given
            answer = seal(ClientAnswer(position, replies, level), version=call.version)
            self.results[owner].append(CallResult(call.number, messages.DONE, answer))

    def take(self, owner: str) -> tuple[CallResult, ...]:
        """Remove and return the results for this coordinator."""
        taken = tuple(self.results.pop(owner, ()))
        while len(self.results) > KEPT_OWNERS:  # the oldest
            del self.results[next(iter(self.results))]
        return taken


def sealed(turn: TurnResult) -> bytes:
    """The bytes of a `TurnResult`, which may have long results."""
    return seal(turn, any(is_long(each.value) for each in turn.results), reply_version())
