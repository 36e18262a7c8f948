"""Computes how long clients waited because of faults."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median
from typing import NamedTuple

from paxos_ray.chaos.checks import CallReport
from paxos_ray.chaos.random_calls import HOME, Transfer
from paxos_ray.chaos.schedule import HOST_KINDS


class Event(NamedTuple):
    """A fault that took place, or was skipped: then `why` is the reason.

    Times are in seconds since the run began. At `ended_s` the fault was undone; at `over_s` the
    island had recovered from it."""

    round: int
    kind: str
    what: str
    began_s: float
    ended_s: float
    over_s: float
    why: str | None = None
    pause_ms: float = 0.0

    @property
    def happened(self) -> bool:
        """Whether the fault took place."""
        return self.why is None

    @property
    def times(self) -> tuple[str, ...]:
        """The event's times as text: when it began, how long it lasted, how long the island then
        took to recover, and the pause. Of a skipped fault, only the first is not empty."""
        began = f"{self.began_s:.1f} s"
        if not self.happened:
            return began, "", "", ""
        lasted_s, healed_s = self.ended_s - self.began_s, self.over_s - self.ended_s
        return began, f"{lasted_s:.1f} s", f"{healed_s:.1f} s", f"{self.pause_ms:,.0f} ms"

    def __str__(self) -> str:
        return self.what if self.why is None else f"skipped ({self.what}): {self.why}"


class Pauses(NamedTuple):
    """The number of faults of a kind, and the median and the longest of their pauses, in ms."""

    times: int
    median_ms: float
    worst_ms: float


class Wait(NamedTuple):
    """The start and the end of a client's wait for a call, in seconds since the run began."""

    began_s: float
    ended_s: float


def waits(calls: Sequence[CallReport], began_ns: int) -> list[Wait]:
    """The waits of the clients on a node that no fault hits: only the island can have caused
    them."""
    chosen = [
        Wait((report.operation.invoked - began_ns) / 1e9, (report.ended - began_ns) / 1e9)
        for report in calls
        if report.ended is not None and report.operation.client.startswith(HOME)
    ]
    return sorted(chosen)


def transfer_waits(transfers: Iterable[Transfer], began_ns: int) -> list[Wait]:
    """The `waits` of the transfers between durable actors."""
    return [
        Wait((transfer.began - began_ns) / 1e9, (transfer.ended - began_ns) / 1e9)
        for transfer in transfers
        if transfer.id.startswith(HOME)
    ]


def usual_ms(waits: Sequence[Wait]) -> float:
    """The median of the waits, in ms."""
    return 1e3 * median([wait.ended_s - wait.began_s for wait in waits]) if waits else 0.0


def measure(
    events: Sequence[Event], waits: Sequence[Wait], of_transfers: Sequence[Wait] = ()
) -> list[Event]:
    """The events with their pauses. The pause of a fault is the longest time that a call has waited
    after its start, of the calls that overlap with the fault or with the recovery from it. For
    a fault of a host, these are the transfers."""
    return [
        event._replace(
            pause_ms=_pause_ms(event, of_transfers if event.kind in HOST_KINDS else waits)
        )
        if event.happened
        else event
        for event in events
    ]


def _pause_ms(event: Event, waits: Sequence[Wait]) -> float:
    longest = max(
        (
            wait.ended_s - max(wait.began_s, event.began_s)
            for wait in waits
            if wait.ended_s > event.began_s and wait.began_s < event.over_s
        ),
        default=0.0,
    )
    return 1e3 * longest


def by_kind(events: Sequence[Event]) -> dict[str, Pauses]:
    """The pauses of the faults that took place, by kind."""
    pauses_ms: dict[str, list[float]] = {}
    for event in events:
        if event.happened:
            pauses_ms.setdefault(event.kind, []).append(event.pause_ms)
    return {kind: Pauses(len(ms), median(ms), max(ms)) for kind, ms in pauses_ms.items()}
