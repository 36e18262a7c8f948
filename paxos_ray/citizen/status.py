"""What a citizen says of itself: to a coordinator that does not know it, for the status of the
island, and whether it is alive."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any

import ray

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.maintenance import Maintenance
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.watchdog import POLL_INTERVAL_S, Watchdog
from paxos_ray.core import Legislator, Position
from paxos_ray.core.government import Government
from paxos_ray.machines import LEVEL
from paxos_ray.machines.values.digest import digest as digest_of
from paxos_ray.released_names import keep_names
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import WATCH_GROUP
from paxos_ray.serving.queries import ReplicaQueries
from paxos_ray.storage.disk import Disk
from paxos_ray.wire.reports import (
    CitizenReport,
    Digests,
    Identity,
    Introduction,
    LineAddress,
    RayAddress,
)
from paxos_ray.wire.settings import Settings, TargetSize

PROBES = "probes"
"""The concurrency group of `probe`, which has a thread of its own."""


class Reporting:
    """The methods of a citizen with which others look at it."""

    _lock: RecordingLock
    _clock: TimeoutClock
    _identity: Identity
    _settings: Settings
    _target: TargetSize
    _node: str
    _door: RayAddress | None
    _line: LineAddress | None
    _chronicle: AppliedLog
    _legislator: Legislator
    _keeping: Maintenance
    _watchdog: Watchdog
    _digesting: threading.Lock
    _listed: Callable[[Government | None], bool]
    _on_disk: Callable[[], dict[str, Any]]
    _disk: Disk | None
    _archived: Callable[[], dict[str, Any]]
    _onlookers: ReplicaQueries

    def introduce(self, target: TargetSize | None = None) -> Introduction:
        """This citizen's introduction to a coordinator. Stores the target size if it is the
        latest."""
        with self._lock:
            if target is not None and target > self._target:
                self._target = target
                if self._disk is not None:
                    self._disk.store_options(self._settings, target)
            legislator = self._legislator
            government = legislator.government
            number = 0 if government is None else government.number
            arrived = legislator.inspect().exiled or self._listed(government)
            return Introduction(
                self._identity,
                os.getpid(),
                self._node,
                number,
                arrived,
                self._settings,
                self._target,
                LEVEL,
                self._door,
                in_pieces=True,
                line=self._line,
                hands_over=True,
            )

    def audited(self, position: Position) -> Digests | None:
        """See `Maintenance.audited`."""
        with self._lock:
            return self._keeping.audited(position, self._chronicle.replica.applied)

    def checkpoint_objects(self, names: tuple[str, ...]) -> None:
        """See `Maintenance.checkpoint`."""
        with self._lock:
            self._keeping.checkpoint(self._chronicle.replica, names)

    @ray.method(concurrency_group=WATCH_GROUP)
    def portray(self, digest: bool) -> CitizenReport:
        """This citizen's part of the island's status. The digest of a large state takes a while,
        and is made in the background."""
        while not self._lock.wait_until_free(POLL_INTERVAL_S):
            if self._watchdog.stuck is not None:
                return self._portrait()  # nothing changes while that method holds the lock
        if not digest:
            with self._lock:
                return self._portrait()
        with self._digesting:
            with self._lock:
                portrait, made = self._portrait(), self._keeping.digest(self._chronicle.replica)
            digests = made.result()
            return portrait._replace(digest=digests and digest_of(digests.parts))

    def _portrait(self) -> CitizenReport:
        seen = self._legislator.inspect()
        stuck_object, stuck_method, stuck_s = self._watchdog.stuck or (None, None, None)
        return CitizenReport(
            id=seen.id,
            pid=os.getpid(),
            node=self._node,
            address=str(ray.util.get_node_ip_address()),
            role=seen.role,
            top=seen.top,
            minimum=seen.minimum,
            applied=self._chronicle.replica.applied,
            digest=None,
            entries=len(self._legislator.log),
            heft=seen.heft,
            log_weight=seen.details["log_weight"],
            queued=seen.queued,
            queue_weight=seen.details["queue_weight"],
            stream_weight=self._chronicle.tail.weight,
            stream_from=self._chronicle.tail.earliest,
            event_weight=self._chronicle.event_feed.ring.weight,
            events_from=self._chronicle.event_feed.ring.earliest,
            **self._on_disk(),
            **self._archived(),
            sessions=self._chronicle.replica.sessions,
            reads=self._onlookers.answered,
            stuck_object=stuck_object,
            stuck_method=stuck_method,
            stuck_s=stuck_s,
        )

    @ray.method(concurrency_group=PROBES)
    def probe(self) -> int:
        """Answer, whatever else this process does: on a thread of its own, without the lock.
        Returns for how many ms one piece of work has held the lock, and 0 if that is normal."""
        return self._clock.busy_ms()

    @ray.method(concurrency_group=PROBES)
    def excuse(self, past_ms: int) -> None:
        """See `TimeoutClock.excuse`."""
        self._clock.excuse(past_ms)


keep_names(__name__)
