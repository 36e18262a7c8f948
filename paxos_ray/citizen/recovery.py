"""A citizen's part in a recovery: it reports what it holds, and retires; or it starts as the first
citizen of the recovered island. See `core.retirement` for the rules, and `island.recovery` for the
procedure."""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Sequence

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.citizen.replay import explain, explain_difference
from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.core import Entry, Legislator, Position
from paxos_ray.machines import ClassNeeded, InvalidSnapshot
from paxos_ray.released_names import keep_names
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.wire.errors import InvalidArgument, StorageError
from paxos_ray.wire.reports import Holdings, Identity, InitialState, RayAddress
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials, recovery_count, root_of

log = logging.getLogger("paxos_ray")


class Retiring:
    """The methods of a citizen for recovery."""

    _lock: RecordingLock
    _clock: TimeoutClock
    _identity: Identity
    _settings: Settings
    _target: TargetSize
    _node: str
    _door: RayAddress | None
    _chronicle: AppliedLog
    _legislator: Legislator
    _credentials: Credentials
    _altered: str
    _restoring: bool
    _bequests = 0

    def testify(self, final: str | None) -> Holdings:
        """What this citizen holds. If `final` is its cluster id, it also retires: from then on it
        accepts, promises and commits nothing.

        Raises `InvalidArgument` if `final` is another cluster id. So a late call to an old island
        does not retire citizens of the recovered one."""
        if final is not None and final != self._identity.republic:
            raise InvalidArgument(
                f"this citizen belongs to cluster id {self._identity.republic}, not {final}"
            )
        with self._lock:
            legislator = self._legislator
            if final is not None:
                self._bequests += 1
                legislator.retire(self._clock.now())
            seen = legislator.inspect()
            return Holdings(
                identity=self._identity,
                pid=os.getpid(),
                node=self._node,
                settings=self._settings,
                target=self._target,
                government=seen.government,
                top=seen.top or Position(0, 0),
                applied=self._chronicle.replica.applied,
                stateful=seen.stateful,
                register=seen.register,
                seen=max(seen.details["seen"], seen.promised.number),
                retirements=self._bequests,
                in_pieces=True,
                altered=self._altered,
                restoring=self._restoring,
            )

    def committed(self, since: Position) -> tuple[Entry, ...] | None:
        """The committed entries after the position `since`; None if some of them were trimmed."""
        with self._lock:
            entries = self._legislator.log.after(since)
        return None if entries is None else tuple(entries)

    def _found(self, inherited: InitialState | None) -> None:
        """Start as the first citizen of a new island, or of a recovered one, which continues with
        the state and the entries that are `inherited`."""
        identity = self._identity
        now, address = self._clock.now(), "" if self._door is None else self._door[0]
        properties = {"node": self._node, "pid": os.getpid(), "address": address}
        if inherited is None:
            self._legislator.bootstrap(now, identity.republic, properties)
            return
        replica, reader = (
            self._chronicle.replica,
            SnapshotReader(inherited.snapshot, self._credentials),
        )
        try:
            replica.restore(reader.next())
            self._chronicle.restart()
            entries = (*reader.following(), *inherited.entries)
            replica.check(entries)
        except (ClassNeeded, InvalidSnapshot) as error:
            raise StorageError("the state", explain(error)) from None
        for difference in self._chronicle.replay(entries, inherited.outcomes or {}):
            if not identity.accepts_loss:
                otherwise = "pass accept_loss=True (--accept-loss)"
                raise StorageError("the log", explain_difference(difference, otherwise))
            log.warning("%s", difference)
        if replica.applied < inherited.upto:
            raise LookupError(
                f"the entries of the survivors end at {replica.applied}, not at {inherited.upto}"
            )
        number = inherited.number
        self._legislator.refound(
            now, identity.republic, properties, replica.applied, replica.last_stamp, number
        )


def successor_id(republics: Sequence[tuple[str, int]]) -> str:
    """A new cluster id for the recovered island. `republics` has the cluster id of each survivor,
    and how often that survivor was asked to retire. The new id has a higher number than any that an
    earlier recovery can have used."""
    last = max(
        recovery_count(republic) + max(1, retirements) for republic, retirements in republics
    )
    return f"{root_of(republics[0][0])}+{last}-{uuid.uuid4().hex[:8]}"


def precedes(republic: str, other: str) -> bool:
    """Whether the island with the cluster id `other` was recovered from that with `republic`,
    directly or in several steps."""
    return root_of(republic) == root_of(other) and recovery_count(republic) < recovery_count(other)


keep_names(__name__)
