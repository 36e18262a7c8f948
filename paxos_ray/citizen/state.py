"""The state shared by all of a citizen's components."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from paxos_ray.citizen.background import Background
from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.maintenance import Maintenance, new_replica
from paxos_ray.citizen.python_needs import PythonNeeds
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.core.patience import MAX_STRETCH
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.storage.file import file_name
from paxos_ray.wire.reports import Identity, LineAddress
from paxos_ray.wire.settings import PULSE_BYTES, Settings, TargetSize, absence_bytes
from paxos_ray.wire.signing import Credentials

_CATCH_UP_BYTES = 1 << 20  # less than `PULSE_BYTES`, because no relay limits the number of calls
_NEWCOMER_TIMEOUT_MS = 60_000  # long enough to restart and resume the copy
_ACCLIMATION_MS = 365 * 86_400_000  # copies can take any time; `Joining` detects failures


class CitizenState:
    """A citizen's Legislator, the replica that follows its log, and its metadata.

    `lock` guards `legislator`, `applied_log`, `maintenance`, `python_needs` and `target`.
    """

    def __init__(
        self,
        identity: Identity,
        settings: Settings,
        target: TargetSize,
        credentials: Credentials,
        surroundings: Surroundings,
    ) -> None:
        self.identity = identity
        if surroundings.kept_level is not None:
            settings = replace(settings, kept_level=surroundings.kept_level)
        self.settings = settings
        self.target = target
        """The island's latest target size. Citizens store it because the coordinator cannot."""
        self.credentials = credentials
        self.surroundings = surroundings
        self.node = surroundings.node
        self.ray_address = surroundings.ray_address
        self.line_address: LineAddress | None = None
        self.has_coordinator = False
        """Whether a coordinator has called yet."""
        self.unattended: tuple[int, int] | None = None
        """When the latest long period without a turn began and ended, on `clock`."""
        self.has_ended = False
        """Whether the citizen failed or was closed while its process keeps running."""
        self.on_failure: list[Callable[[], None]] = []
        """Callbacks that stop components from writing after a failure. They must not block."""
        self.lock = RecordingLock()
        self.clock = TimeoutClock(self.lock)
        limits = settings.limits
        self.state_file: OwnStateFile | None = None
        if settings.storage is not None:
            path = Path(settings.storage) / file_name(identity.id, identity.cookie)
            self.state_file = OwnStateFile(
                path, settings.storage_sync, limits.cache_bytes, self.end
            )
            self.on_failure.append(self.state_file.halt)
        self.background = Background()
        may_fork = not surroundings.is_guest
        self.maintenance = Maintenance(self.lock, self.state_file, may_fork, self.background)
        tail, event_feed = LogTail(limits.stream_bytes), EventFeed(limits.event_bytes)
        replica = new_replica(self.state_file)
        self.applied_log = AppliedLog(replica, tail, event_feed, self.lock.flush, self.end)
        """Holds the replica. Installing a snapshot replaces it, so components must not cache it."""
        self.maintenance.adopt(self.applied_log.replica)
        self.python_needs = PythonNeeds(settings.island)
        self.absence_bytes = absence_bytes(limits)
        """How much of the log a stored citizen keeps in memory for an absent voter."""
        self.legislator = self.lock.create_legislator(
            settings.record,
            identity.id,
            identity.cookie,
            settings.storage is not None,
            parliament_size=settings.parliament_size,
            parliament_floor=settings.parliament_floor,
            ping=settings.ping_ms,
            timeout=settings.timeout_ms,
            acclimation=_ACCLIMATION_MS,
            batch_bytes=PULSE_BYTES,
            catch_up_bytes=_CATCH_UP_BYTES,
            queue_bytes=limits.queue_bytes,
            log_bytes=limits.log_bytes,
            max_stretch=MAX_STRETCH,
            absence_bytes=1 if settings.storage is None else self.absence_bytes,
            newcomer_timeout=1 if settings.storage is None else _NEWCOMER_TIMEOUT_MS,
            seed=int.from_bytes(os.urandom(6), "big"),
        )

    def end(self, why: str) -> None:
        """Stop the citizen after a failure.

        If the process keeps running, this returns, and the citizen no longer responds or writes.
        Safe to call from any thread, with or without the lock.
        """
        if self.surroundings.is_guest:
            self.has_ended = self.applied_log.is_halted = True
            for halt in self.on_failure:
                halt()
        self.surroundings.end(why)
