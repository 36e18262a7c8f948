"""A citizen's part in copying the application's state to another one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.large_values import mentions_in
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.citizen.pending_calls import sealed
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.snapshots.installer import SnapshotInstaller
from paxos_ray.citizen.snapshots.sender import SnapshotSender
from paxos_ray.core import Entry, Legislator, Position
from paxos_ray.machines import Replica
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.released_names import keep_names
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.wire.messages import Bundle, TurnResult
from paxos_ray.wire.reports import InstallProgress


class Copying:
    """The methods of a citizen that send its state, and install that of another one."""

    _lock: RecordingLock
    _clock: TimeoutClock
    _now: int
    _followed: Position | None
    _chronicle: AppliedLog
    _legislator: Legislator
    _keeping: Maintenance
    _snapshots: SnapshotSender
    _loading: SnapshotInstaller
    _apply: Callable[[], None]
    _stateful: Callable[[], bool]
    _keep_snapshot: Callable[[], None]
    _mentioned: Callable[[], Pages[str, Any] | None]
    _conclude: Callable[[str, int, Callable[[], Bundle | None]], TurnResult]
    _next: Callable[[str], Bundle | None]

    def freeze(
        self, in_pieces: bool = False, with_mentions: bool = False
    ) -> int | tuple[int, list[tuple[str, Any]]]:
        """Copy the state, and serialize the copy in the background. Returns the number for `fetch`.
        Only citizens that say so in their introduction read a snapshot in pieces.

        `with_mentions`, also returns the keys and values of `MENTIONS` in exactly that copy."""
        shared = self._snapshots.share() if in_pieces and not with_mentions else None
        if shared is not None:
            return shared
        with self._lock:
            replica = self._chronicle.replica
            copy, applied = replica.snapshot(), replica.applied
            rows = self._mentioned() if with_mentions else None
        number = self._snapshots.freeze(copy, applied, in_pieces)
        return (number, list(mentions_in(rows))) if with_mentions else number

    def fetch(self, number: int) -> list[Any] | int | None:
        """The snapshot of that number, as a list of object references. Until it is ready: None, or
        the number of bytes that are, if it comes in pieces."""
        return self._snapshots.fetch(number)

    def restore(self, owner: str, known: int, references: list[Any]) -> bytes:
        """Begin to install another citizen's snapshot. Returns a `TurnResult`, which asks for no
        other snapshot in the meantime."""
        with self._lock:
            stateful = self._stateful()
        if not stateful:
            self._loading.begin(references)
        return sealed(self._conclude(owner, known, lambda: self._next(owner)))

    def loading(self) -> InstallProgress:
        """The progress of the installation."""
        return self._loading.stage

    def _applied_since(self, position: Position) -> list[Entry] | None:
        with self._lock:
            return self._chronicle.since(position)

    # -- for `SnapshotInstaller` ----------------------------------------------------------------

    def _upon(self, replica: Replica) -> AppliedLog:
        return self._chronicle.for_installed_state(replica)

    def _following(self, applied: Position) -> Sequence[Entry] | None:
        legislator = self._legislator
        top = legislator.top
        return () if top is None or top <= applied else legislator.log.after(applied)

    def _take_over(self, chronicle: AppliedLog) -> None:
        if self._stateful():
            return
        self._keep_snapshot()
        self._now, self._followed = self._clock.now(), None
        self._chronicle = chronicle
        self._keeping.adopt(chronicle.replica)
        self._legislator.acclimate(self._clock.now())
        self._apply()


keep_names(__name__)
