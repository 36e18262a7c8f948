"""A fenced resource that records who held what and which faults hit them, and checks the result.

The ledger is one file that all processes append to. They share the computer's monotonic clock.
"""

import json
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

LEASE_S = 10
SESSION_S = 20

OUTLIVES_S = LEASE_S / 2
"""How long the work under a kept lease continues after its holder is killed."""

RECOVERY_S = 5.0
"""How long a process still counts as unhealthy after a fault, while it reconnects."""


class Harm(StrEnum):
    """What can excuse a loss. Slow links, brief pauses and other processes' faults cannot."""

    KILLED = "killed"
    PAUSED = "paused"
    CUT_OFF = "cut off"


class Fault(NamedTuple):
    """A time during which a process was not healthy."""

    pid: int
    harm: Harm
    began: float
    ended: float


@dataclass
class Attempt:
    """One request for a grant, and what became of it."""

    id: str
    pid: int
    object: str
    capacity: int
    is_kept_alive: bool
    has_callback: bool
    asked: float
    work_s: float = 0.0  # unless `on_lost` interrupts it
    item: int | None = None  # of a queue, whose items are fenced separately
    token: int = 0
    entered: float = inf
    left: float = inf  # when the work stopped, before the release
    lost: float = inf  # when `on_lost` was called, or a call failed
    reason: str = ""


class Ledger:
    """The file. Each record is a single write, so processes cannot interleave them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()

    def record(self, kind: str, **fields: Any) -> None:
        with self.path.open("ab", buffering=0) as file:
            file.write(json.dumps([kind, fields]).encode() + b"\n")

    def update(self, id: str, moment: str, **fields: Any) -> None:
        """Set one of an attempt's times to now, along with other fields."""
        self.record("attempt", id=id, **{moment: time.monotonic()}, **fields)

    def add_fault(self, fault: Fault) -> None:
        self.record("fault", **fault._asdict())

    def faults(self) -> list[Fault]:
        return [
            Fault(**fields | {"harm": Harm(fields["harm"])}) for fields in self.records("fault")
        ]

    def records(self, kind: str) -> list[dict[str, Any]]:
        *lines, _unfinished = self.path.read_text().split("\n")
        return [fields for found, fields in map(json.loads, lines) if found == kind]

    def attempts(self) -> list[Attempt]:
        merged: dict[str, dict[str, Any]] = {}
        for fields in self.records("attempt"):
            merged[fields["id"]] = fields | merged.get(fields["id"], {})  # the first loss counts
        return [Attempt(**fields) for fields in merged.values()]


class Audit:
    """Checks the attempts that were made until `ended`."""

    def __init__(self, attempts: list[Attempt], faults: list[Fault], ended: float) -> None:
        self._attempts = attempts
        self._faults = faults
        self._ended = ended
        self._holdings = [attempt for attempt in attempts if attempt.entered < ended]
        self._by_resource: dict[tuple[str, int | None], list[Attempt]] = defaultdict(list)
        for holding in sorted(self._holdings, key=lambda holding: holding.entered):
            self._by_resource[holding.object, holding.item].append(holding)

    def violations(self) -> list[str]:
        return [*self._losses(), *self._overlaps(), *self._fenced_out(), *self._falling_tokens()]

    def counts(self) -> Counter[str]:
        """Return how often the cases occurred that make the checks meaningful."""
        counts = Counter(grants=len(self._holdings))
        for holding in self._holdings:
            fault = self._first_fault(holding.pid, holding.entered)
            is_hit = fault is not None and fault.began < holding.left
            if fault is not None and holding.entered < fault.began < holding.left:
                counts[f"holders {fault.harm}"] += 1
            is_long = holding.entered + LEASE_S < holding.left < inf
            counts["kept beyond a lease"] += holding.is_kept_alive and is_long and not is_hit
            counts["losses"] += holding.lost < self._ended
        counts["stale writes"] = len(list(self._stale_writes()))
        return counts

    def _first_fault(self, pid: int, since: float, ignored: Harm | None = None) -> Fault | None:
        faults = [
            fault
            for fault in self._faults
            if fault.pid == pid and fault.harm != ignored and since < fault.ended + RECOVERY_S
        ]
        return min(faults, key=lambda fault: fault.began, default=None)

    def _was_healthy(self, pid: int, since: float, until: float) -> bool:
        fault = self._first_fault(pid, since)
        return until < (self._ended if fault is None else min(fault.began, self._ended))

    def _protected_until(self, holding: Attempt) -> float:
        """Return until when the holder's work must have had its place to itself."""
        # A holder that is merely cut off is told in time, if it has a callback.
        ignored = Harm.CUT_OFF if holding.has_callback else None
        fault = self._first_fault(holding.pid, holding.entered, ignored)
        if fault is None:
            return min(holding.left, self._ended)
        is_outlived = (
            fault.harm == Harm.KILLED
            and holding.is_kept_alive
            and self._was_healthy(holding.pid, holding.entered, fault.began - 0.001)
        )
        return min(holding.left, self._ended, fault.began + OUTLIVES_S * is_outlived)

    def _losses(self) -> Iterator[str]:
        for attempt in self._attempts:
            since = attempt.entered if attempt.entered < attempt.lost else attempt.asked
            if self._was_healthy(attempt.pid, since, attempt.lost):
                yield f"a healthy process lost its grant or its request: {attempt}"

    def _overlaps(self) -> Iterator[str]:
        for holdings in self._by_resource.values():
            inside: list[Attempt] = []
            for new in holdings:
                inside = [old for old in [*inside, new] if self._protected_until(old) > new.entered]
                if new in inside and len(inside) > new.capacity:
                    yield f"holders overlapped: {inside}"

    def _stale_writes(self) -> Iterator[tuple[Attempt, float]]:
        """Yield the writes that the fence rejects. A holder writes as it enters and leaves."""
        for holdings in self._by_resource.values():
            writes = [(at, new) for new in holdings for at in (new.entered, new.left) if at < inf]
            highest = 0
            for at, holding in sorted(writes, key=lambda write: write[0]):
                if holding.token < highest and holding.capacity == 1:
                    yield holding, at
                highest = max(highest, holding.token)

    def _fenced_out(self) -> Iterator[str]:
        for holding, at in self._stale_writes():
            if self._was_healthy(holding.pid, holding.entered, at):
                yield f"the fence rejected a healthy holder: {holding}"

    def _falling_tokens(self) -> Iterator[str]:
        """Whatever the faults, a token is new and exceeds all that were used before its request."""
        for holdings in self._by_resource.values():
            for index, new in enumerate(holdings):
                for old in holdings[:index]:
                    if old.token == new.token or (
                        old.token > new.token and old.entered < new.asked
                    ):
                        yield f"a token did not rise: {old}, then {new}"
                        break
