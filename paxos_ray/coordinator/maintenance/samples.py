"""Per-second samples of an island's recent throughput, latency and lag.

The coordinator knows when it responded to each batch and how long that took, but it does not look
inside batches. The citizens count calls but are polled only every few seconds. The calls between
two surveys are therefore spread over the seconds in proportion to each second's batch count.
"""

from collections import deque
from collections.abc import Sequence
from statistics import median_low
from typing import NamedTuple, Protocol

from paxos_ray.core.position import Position
from paxos_ray.wire.messages import READ, WRITE
from paxos_ray.wire.reports import CitizenReport, IslandReport, Sample

HISTORY_LENGTH = 600
"""The number of samples to keep (ten minutes' worth)."""

QUANTILE_WRITES = 1_000
"""The maximum number of recent writes used to compute quantiles."""


class Second(NamedTuple):
    """The coordinator's measurements for the `length_s` seconds before wall-clock `time`."""

    time: float
    length_s: float
    write_batches: int
    read_batches: int
    latency_p50_s: float | None
    latency_max_s: float | None


class MeasuredQueue(Protocol):
    """Counts and times client calls. See `LeaderQueue` for the members."""

    answered: dict[str, int]
    write_s: deque[float]

    def take_waiting_since(self) -> float | None:
        """Return the arrival time of the oldest pending write."""


class QueueMeter:
    """Measures the calls in a queue, starting at monotonic time `now`."""

    def __init__(self, queue: MeasuredQueue, now: float) -> None:
        self.write_s: deque[float] = deque(maxlen=QUANTILE_WRITES)
        """The latencies of recent writes, in seconds. Cleared when metrics are exported."""
        self._queue = queue
        self._taken_at = now
        self._answered = dict(queue.answered)
        self._waiting_since: float | None = None

    def take(self, now: float, wall_time: float, has_majority: bool = True) -> Second:
        """Return the measurements since the previous call.

        `has_majority` says whether enough voters are responding to commit a write.
        """
        queue = self._queue
        # On an embedded island, another thread appends to this deque.
        durations_s = [queue.write_s.popleft() for _ in range(len(queue.write_s))]
        latest_s = durations_s[-QUANTILE_WRITES:]
        self.write_s.extend(latest_s)
        since = queue.take_waiting_since()
        # During a long pause, writes fail and are resent, possibly to the deputy, but their callers
        # are waiting the whole time.
        is_paused = not durations_s and (since is not None or not has_majority)
        if is_paused and self._waiting_since is not None:
            since = self._waiting_since
        if since is not None:
            durations_s.append(now - since)
        second = Second(
            wall_time,
            now - self._taken_at,
            queue.answered[WRITE] - self._answered[WRITE],
            queue.answered[READ] - self._answered[READ],
            median_low(latest_s) if latest_s else None,
            max(durations_s, default=None),
        )
        self._taken_at, self._answered, self._waiting_since = now, dict(queue.answered), since
        return second


class SampleHistory:
    """An island's most recent samples."""

    def __init__(self) -> None:
        self._samples: deque[Sample] = deque(maxlen=HISTORY_LENGTH)
        self._reports: dict[str, CitizenReport] = {}  # from the previous survey
        self._applied: dict[str, Position] = {}  # as of each citizen's last response

    def since(self, time: float) -> tuple[Sample, ...]:
        """Return the samples after this wall-clock time, oldest first."""
        return tuple(sample for sample in self._samples if sample.time > time)

    def add(self, seconds: Sequence[Second], report: IslandReport) -> None:
        """Add a sample for each second between the previous survey and this one.

        Adds nothing if no citizen counted calls over that period.
        """
        reports = {citizen.id: citizen for citizen in report.citizen_reports}
        pairs = [
            (before, after)
            for id, after in reports.items()
            if (before := self._reports.get(id)) is not None
            and _counted_continuously(before, after)
        ]
        self._reports = reports
        lag = self._lag(report)
        if not pairs or not seconds:
            return
        # Every citizen counts all writes, but the one that is furthest ahead is the most current.
        first, last = max(pairs, key=lambda pair: (pair[1].applied, pair[0].applied))
        writes = _increase(first.writes, last.writes)
        linearizable = sum(_increase(a.linearizable_reads, b.linearizable_reads) for a, b in pairs)
        weaker = sum(_increase(a.reads, b.reads) for a, b in pairs)
        length_s = sum(second.length_s for second in seconds)
        write_batches = sum(second.write_batches for second in seconds)
        read_batches = sum(second.read_batches for second in seconds)
        for second in seconds:
            # If there were no batches, the calls went through the deputy.
            share = second.length_s / length_s
            write_share = second.write_batches / write_batches if write_batches else share
            read_share = second.read_batches / read_batches if read_batches else share
            # Otherwise an idle island would show the latency of its clients' keep-alives.
            is_idle = not writes and second.write_batches > 0
            self._samples.append(
                Sample(
                    second.time,
                    writes * write_share / second.length_s,
                    (linearizable * read_share + weaker * share) / second.length_s,
                    None if is_idle else second.latency_p50_s,
                    None if is_idle else second.latency_max_s,
                    lag,
                )
            )

    def _lag(self, report: IslandReport) -> int:
        """Return the number of unapplied entries on the citizen that is furthest behind.

        An unresponsive citizen's last report counts until it leaves the island.
        """
        government, reports = report.progress.government, report.citizen_reports
        known = self._applied | {citizen.id: citizen.applied for citizen in reports}
        ids = () if government is None else government.acclimated
        self._applied = {id: known[id] for id in ids if id in known}
        top = max((citizen.top for citizen in reports if citizen.top), default=None)
        return max((applied.entries_to(top) for applied in self._applied.values()), default=0)


def _counted_continuously(before: CitizenReport, after: CitizenReport) -> bool:
    """Return whether a citizen counted continuously between two reports.

    Its count resets after a restart or a snapshot.
    """
    if before.writes is None or after.writes is None:
        return False
    return before.pid == after.pid and before.writes <= after.writes


def _increase(before: int | None, after: int | None) -> int:
    return (after or 0) - (before or 0)
