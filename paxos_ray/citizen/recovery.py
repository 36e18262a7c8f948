"""A citizen's part in a recovery: it reports its state and log, and retires; or it starts as the
founder of the recovered island. See `core.retirement` for the rules, and `island.recovery` for the
procedure."""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Sequence

from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.replay import explain_difference, explain_unusable_state
from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Entry, Position
from paxos_ray.machines import ClassNeeded, InvalidSnapshot
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.wire.errors import InvalidArgument, StorageError
from paxos_ray.wire.reports import Holdings, InitialState
from paxos_ray.wire.signing import recovery_count, root_of

log = logging.getLogger("paxos_ray")


class Recovery:
    """Answers the calls of a recovery. For the founder of a recovered island, it also stores the
    `initial` state, and may raise `StorageError`; a restore from a backup does so only in
    `finish_restore`."""

    def __init__(
        self, state: CitizenState, persistence: Persistence | None, initial: InitialState | None
    ) -> None:
        self._state = state
        self._persistence = persistence
        self._retirements = 0  # how often this citizen was asked to retire
        self._restoring = initial is not None
        if initial is not None and not initial.restoring:
            self.finish_restore()

    def report_holdings(self, retire_from: str | None) -> Holdings:
        """Describe this citizen's state and log. If `retire_from` is its cluster id, it also
        retires: from then on it accepts, promises and commits nothing.

        Raises `InvalidArgument` if `retire_from` is another cluster id. So a late call to an old
        island does not retire citizens of the recovered one."""
        state = self._state
        if retire_from is not None and retire_from != state.identity.republic:
            raise InvalidArgument(
                f"this citizen belongs to cluster id {state.identity.republic}, not {retire_from}"
            )
        with state.lock:
            if retire_from is not None:
                self._retirements += 1
                state.legislator.retire(state.clock.now())
            view, replica = state.legislator.inspect(), state.applied_log.replica
            return Holdings(
                identity=state.identity,
                pid=os.getpid(),
                node=state.node,
                settings=state.settings,
                target=state.target,
                government=view.government,
                top=view.top or Position(0, 0),
                applied=replica.applied,
                stateful=view.stateful,
                register=view.register,
                seen=max(view.details["seen"], view.promised.number),
                retirements=self._retirements,
                in_pieces=True,
                altered="" if self._persistence is None else self._persistence.altered,
                restoring=self._restoring,
                is_held=replica.is_held,
                pending=tuple(replica.pending()) if self._restoring else (),
            )

    def committed_entries(self, since: Position) -> tuple[Entry, ...] | None:
        """The committed entries after the position `since`; None if some of them were trimmed."""
        with self._state.lock:
            entries = self._state.legislator.log.after(since)
        return None if entries is None else tuple(entries)

    def finish_restore(self) -> None:
        """Store the initial state of this founder, which has all its large values by now. Raises
        `StorageError`."""
        if self._persistence is not None:
            self._persistence.store_initial_state()
        self._restoring = False


def start_as_founder(state: CitizenState, initial: InitialState | None) -> None:
    """Start the Legislator of an island's first citizen. A recovered island continues with the
    `initial` state and entries. The caller holds the lock."""
    republic, now = state.identity.republic, state.clock.now()
    address = "" if state.ray_address is None else state.ray_address[0]
    properties = {"node": state.node, "pid": os.getpid(), "address": address}
    if initial is None:
        state.legislator.bootstrap(now, republic, properties)
        return
    _restore(state, initial)
    replica = state.applied_log.replica
    if initial.hold:
        replica.hold()
    state.legislator.refound(
        now, republic, properties, replica.applied, replica.last_stamp, initial.number
    )


def _restore(state: CitizenState, initial: InitialState) -> None:
    """Restore the snapshot of a survivor, and apply the entries that follow it."""
    applied_log, replica = state.applied_log, state.applied_log.replica
    reader = SnapshotReader(initial.snapshot, state.credentials)
    try:
        reader.restore(replica)
        applied_log.restart()
        entries = (*reader.following(), *initial.entries)
        replica.check(entries)
    except (ClassNeeded, InvalidSnapshot) as error:
        raise StorageError("the state", explain_unusable_state(error)) from None
    for difference in applied_log.replay(entries, initial.outcomes or {}):
        if not state.identity.accepts_loss:
            how_to_accept = "pass accept_loss=True (--accept-loss)"
            raise StorageError("the log", explain_difference(difference, how_to_accept))
        log.warning("%s", escaped_lines(str(difference)))
    if replica.applied < initial.upto:
        raise LookupError(
            f"the entries of the survivors end at {replica.applied}, not at {initial.upto}"
        )


def successor_id(survivors: Sequence[tuple[str, int]]) -> str:
    """A new cluster id for the recovered island. `survivors` has the cluster id of each survivor,
    and how often that survivor was asked to retire. The new id has a higher number than any that an
    earlier recovery can have used."""
    number = max(recovery_count(republic) + max(1, asked) for republic, asked in survivors)
    return f"{root_of(survivors[0][0])}+{number}-{uuid.uuid4().hex[:8]}"


def precedes(republic: str, other: str) -> bool:
    """Whether the island with the cluster id `other` was recovered from that with `republic`,
    directly or in several steps."""
    return root_of(republic) == root_of(other) and recovery_count(republic) < recovery_count(other)
