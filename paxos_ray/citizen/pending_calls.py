"""The calls that a leader has been given, until their results go back to the coordinator."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from paxos_ray.core import Position
from paxos_ray.core.messages import Outcome
from paxos_ray.wire import messages
from paxos_ray.wire.codec import is_long, reply_version, seal
from paxos_ray.wire.messages import CallResult, ClientAnswer, RelayedCall, TurnResult

MAX_OWNERS = 8
"""The number of coordinators whose results are kept. There is one at a time, with a deputy; the
others have ended."""

OwnedCall = tuple[str, RelayedCall]
"""The coordinator that has relayed a call, and the call."""


class PendingCalls:
    """The open calls of one citizen. It leads, or has led when it was given them."""

    def __init__(self) -> None:
        self.results: defaultdict[str, list[CallResult]] = defaultdict(list)
        """The results that wait for each coordinator."""
        self._undecided: dict[int, OwnedCall] = {}  # by the Legislator's ticket
        self._unapplied: dict[Position, OwnedCall] = {}  # committed, by position

    def on_accepted(self, owner: str, call: RelayedCall, ticket: int, why: str | None) -> None:
        """Note that the Legislator has accepted the call. `why` is the reason if it must wait."""
        self._undecided[ticket] = (owner, call)
        if why:
            self.add_result(owner, call.number, messages.WAITS, why)

    def add_result(self, owner: str, number: int, status: str, value: bytes | str) -> None:
        """Add the `CallResult` of the call with this number."""
        self.results[owner].append(CallResult(number, status, value))

    def on_decided(self, outcomes: Iterable[Outcome]) -> list[OwnedCall]:
        """Process the outcomes of tickets. Returns the reads that can be answered once the log has
        been applied up to its top."""
        reads: list[OwnedCall] = []
        for ticket, position in outcomes:
            owned = self._undecided.pop(ticket, None)
            if owned is None:
                continue
            owner, call = owned
            if position is None:
                self.add_result(owner, call.number, messages.RETRY, "")
            elif call.kind == messages.WRITE:
                self._unapplied[position] = owned
            elif call.kind == messages.READ:
                reads.append(owned)
            else:
                self.add_result(owner, call.number, messages.DONE, str(position))
        return reads

    def on_applied(self, position: Position, replies: bytes, level: int) -> None:
        """Answer the write at this position, if it is pending, with these encoded replies."""
        owned = self._unapplied.pop(position, None)
        if owned is not None:
            owner, call = owned
            answer = seal(ClientAnswer(position, replies, level), version=call.version)
            self.results[owner].append(CallResult(call.number, messages.DONE, answer))

    def take_results(self, owner: str) -> tuple[CallResult, ...]:
        """Remove and return the results for this coordinator."""
        results = tuple(self.results.pop(owner, ()))
        while len(self.results) > MAX_OWNERS:  # drop those of the oldest
            del self.results[next(iter(self.results))]
        return results


def seal_turn(turn: TurnResult) -> bytes:
    """The bytes of a `TurnResult`, which may have long results."""
    return seal(turn, any(is_long(result.value) for result in turn.results), reply_version())
