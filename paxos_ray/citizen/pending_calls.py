"""Tracks a leader's calls until their results are returned to the coordinator."""

from collections import defaultdict
from collections.abc import Iterable

from paxos_ray.core import Position
from paxos_ray.core.messages import Outcome
from paxos_ray.wire import messages
from paxos_ray.wire.codec import is_long, reply_version, seal
from paxos_ray.wire.messages import CallResult, ClientAnswer, RelayedCall, TurnResult

MAX_OWNERS = 8
"""The number of coordinators whose results are kept.

Only one coordinator and its deputy are active at a time. The others have exited.
"""

type OwnedCall = tuple[str, RelayedCall]
"""A call, preceded by the coordinator that relayed it."""


class PendingCalls:
    """The pending calls that a citizen received while it was the leader."""

    def __init__(self) -> None:
        self.results: defaultdict[str, list[CallResult]] = defaultdict(list)
        """The results waiting for each coordinator."""
        self._undecided: dict[int, OwnedCall] = {}  # keyed by the Legislator's ticket
        self._unapplied: dict[Position, OwnedCall] = {}  # committed, by position

    def on_accepted(self, owner: str, call: RelayedCall, ticket: int, why: str | None) -> None:
        """Record that the Legislator accepted a call. If it must wait, `why` gives the reason."""
        self._undecided[ticket] = (owner, call)
        if why:
            self.add_result(owner, call.number, messages.WAITS, why)

    def add_result(self, owner: str, number: int, status: str, value: bytes | str) -> None:
        """Add the `CallResult` of the call with this number."""
        self.results[owner].append(CallResult(number, status, value))

    def on_decided(self, outcomes: Iterable[Outcome]) -> list[OwnedCall]:
        """Process ticket outcomes.

        Returns the reads that can be served once the log is fully applied.
        """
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
        """Respond to the write at `position` with the encoded replies, if it is pending."""
        owned = self._unapplied.pop(position, None)
        if owned is not None:
            owner, call = owned
            answer = seal(ClientAnswer(position, replies, level), version=call.version)
            self.results[owner].append(CallResult(call.number, messages.DONE, answer))

    def take_results(self, owner: str) -> tuple[CallResult, ...]:
        """Remove and return the results for this coordinator."""
        results = tuple(self.results.pop(owner, ()))
        while len(self.results) > MAX_OWNERS:  # drop the oldest coordinator's results
            del self.results[next(iter(self.results))]
        return results


def seal_turn(turn: TurnResult) -> bytes:
    """Serialize a `TurnResult`, which may contain large results."""
    return seal(turn, any(is_long(result.value) for result in turn.results), reply_version())
