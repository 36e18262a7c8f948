"""Whether each operation was applied exactly once, according to the log."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation as Call

OperationId = tuple[Position, int]
"""A session and a sequence number in it, which together identify an operation."""

REFUSED = object()
"""The result of a call that the model does not know. It has changed nothing."""


@dataclass(slots=True, eq=False)
class Attempt:
    """An operation that a client wants to be applied once.

    `places` are all places under which it was sent. `acknowledged` is False if the outcome is
    unknown; `result` then means nothing.
    """

    client: str
    call: Call
    places: Sequence[OperationId]
    acknowledged: bool = False
    result: Any = None


class AppliedOperation(NamedTuple):
    """An operation that was applied according to the log, its correct result, and its position."""

    call: Call
    result: Any
    position: Position


class Told(Protocol):
    """A log that was replayed."""

    @property
    def applied(self) -> dict[OperationId, AppliedOperation]:
        """The operations that were applied, by place."""
        ...


def find_violations(replay: Told, attempts: Sequence[Attempt]) -> list[str]:
    """Compare the log with what clients know. Returns a sentence for each fault.

    Each acknowledged operation must have been applied once, with the result that the client was
    told; each operation with an unknown outcome, at most once; and no other operation at all.
    """
    found: list[str] = []
    expected: dict[OperationId, Attempt] = {}
    for attempt in attempts:
        what = f"{attempt.client}: {attempt.call}"
        there = [replay.applied[place] for place in attempt.places if place in replay.applied]
        found += [
            f"{what} and {expected[place].call} were both sent as {_name(place)}"
            for place in attempt.places
            if expected.setdefault(place, attempt) is not attempt
        ]
        if len(there) > 1:
            positions = ", ".join(str(applied.position) for applied in there)
            found.append(f"{what} is applied {len(there)} times, at {positions}")
        elif attempt.acknowledged and not there:
            found.append(f"{what} was acknowledged and is not applied")
        for applied in there[:1]:
            if applied.call != attempt.call:
                found.append(f"{what} is in the log as {applied.call}, at {applied.position}")
            elif attempt.acknowledged and applied.result != attempt.result:
                told = f"{attempt.result!r} was told, {applied.result!r} is right"
                found.append(f"{what}, at {applied.position}: {told}")
    found += [
        f"{applied.call} at {applied.position}, sent as {_name(place)}, is of nobody"
        for place, applied in replay.applied.items()
        if place not in expected
    ]
    return found


def _name(place: OperationId) -> str:
    return f"{place[1]} of session {place[0]}"
