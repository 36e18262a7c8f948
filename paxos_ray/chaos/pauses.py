"""Computes how long clients waited because of faults."""

from collections.abc import Iterable, Sequence
from statistics import median
from typing import NamedTuple

from paxos_ray.chaos.checks import CallReport
from paxos_ray.chaos.random_calls import HOME, Transfer
from paxos_ray.chaos.schedule import HOST_KINDS


class Event(NamedTuple):
    """A fault that was injected or skipped.

    Times are in seconds since the start of the run.

    Attributes:
        ended_s: When the fault was undone.
        over_s: When the island had recovered from it.
        why: The reason, if the fault was skipped.
    """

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
        """Whether the fault was injected."""
        return self.why is None

    @property
    def times(self) -> tuple[str, ...]:
        """The start time, duration, recovery time and pause, formatted for display.

        For a skipped fault, all but the start time are empty.
        """
        began = f"{self.began_s:.1f} s"
        if not self.happened:
            return began, "", "", ""
        lasted_s, healed_s = self.ended_s - self.began_s, self.over_s - self.ended_s
        return began, f"{lasted_s:.1f} s", f"{healed_s:.1f} s", f"{self.pause_ms:,.0f} ms"

    def __str__(self) -> str:
        return self.what if self.why is None else f"skipped ({self.what}): {self.why}"


class Pauses(NamedTuple):
    """The number of faults of one kind, and their median and longest pause in ms."""

    times: int
    median_ms: float
    worst_ms: float


class Wait(NamedTuple):
    """The interval in which a client waited for a call, in seconds since the run started."""

    began_s: float
    ended_s: float


def waits(calls: Sequence[CallReport], began_ns: int) -> list[Wait]:
    """Return the waits of clients on the fault-free node, which only the island can cause."""
    chosen = [
        Wait((report.operation.invoked - began_ns) / 1e9, (report.ended - began_ns) / 1e9)
        for report in calls
        if report.ended is not None and report.operation.client.startswith(HOME)
    ]
    return sorted(chosen)


def transfer_waits(transfers: Iterable[Transfer], began_ns: int) -> list[Wait]:
    """Return the equivalent of `waits` for transfers between durable actors."""
    return [
        Wait((transfer.began - began_ns) / 1e9, (transfer.ended - began_ns) / 1e9)
        for transfer in transfers
        if transfer.id.startswith(HOME)
    ]


def usual_ms(waits: Sequence[Wait]) -> float:
    """Return the median wait, in ms."""
    return 1e3 * median([wait.ended_s - wait.began_s for wait in waits]) if waits else 0.0


def measure(
    events: Sequence[Event], waits: Sequence[Wait], of_transfers: Sequence[Wait] = ()
) -> list[Event]:
    """Return the events with their pauses filled in.

    A fault's pause is the longest wait of any call that overlaps the fault or the recovery from it,
    counting only the time after the fault started. Host faults are measured against transfers.
    """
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
    """Summarize the pauses of the injected faults by kind."""
    pauses_ms: dict[str, list[float]] = {}
    for event in events:
        if event.happened:
            pauses_ms.setdefault(event.kind, []).append(event.pause_ms)
    return {kind: Pauses(len(ms), median(ms), max(ms)) for kind, ms in pauses_ms.items()}
