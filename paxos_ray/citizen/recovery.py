"""A citizen's role in a recovery.

A citizen either reports its state and log and then retires, or starts as the founder of the
recovered island. See `core.retirement` for the rules and `island.recovery` for the procedure.
"""

import os
import uuid
from collections.abc import Iterable, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from paxos_ray.citizen.maintenance import new_replica
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.core import Entry, Position
from paxos_ray.machines.classes.deployed_class import ReplayNeedsPython
from paxos_ray.machines.classes.recorded_failures import FailuresByEntry
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.storage.copy_totals import WrongTotals
from paxos_ray.storage.state_copy import CopyPart
from paxos_ray.system.logs import log
from paxos_ray.system.resources import free_memory_bytes
from paxos_ray.wire.errors import InvalidArgument, StorageError
from paxos_ray.wire.reports import Holdings, InitialState
from paxos_ray.wire.signing import recovery_count, root_of

_HOW_TO_ACCEPT = "pass accept_loss=True (--accept-loss)"
_MEMORY_PER_BYTE = 2  # memory needed per byte of state file when its rows are loaded


class Recovery:
    """Serves recovery calls.

    For the founder of a recovered island, the constructor also stores the `initial` state and can
    raise `StorageError`. A restore from a backup defers this to `finish_restore`.
    """

    def __init__(
        self, state: CitizenState, persistence: Persistence | None, initial: InitialState | None
    ) -> None:
        self._state = state
        self._persistence = persistence
        self._retirements = 0  # how many times this citizen was asked to retire
        self._restoring = initial is not None
        if initial is not None and not initial.restoring:
            self.finish_restore()

    def report_holdings(self, retire_from: str | None) -> Holdings:
        """Describe this citizen's state and log, and optionally retire it.

        If `retire_from` is the citizen's cluster ID, the citizen retires and no longer accepts,
        promises or commits anything. Any other cluster ID raises `InvalidArgument`, so that a late
        call to the old island cannot retire citizens of the recovered one.
        """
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
        """Return the committed entries after `since`, or None if some were trimmed."""
        with self._state.lock:
            entries = self._state.legislator.log.after(since)
        return None if entries is None else tuple(entries)

    def finish_restore(self) -> None:
        """Store this founder's initial state, now that it has all its large values.

        Raises `StorageError` on failure.
        """
        if self._persistence is not None:
            self._persistence.store_initial_state()
        self._restoring = False


def start_as_founder(state: CitizenState, initial: InitialState | None) -> None:
    """Start the Legislator of an island's first citizen.

    A recovered island continues from the state and entries in `initial`. The caller must hold the
    lock.
    """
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
    """Restore a survivor's snapshot and apply the entries that follow it."""
    from paxos_ray.citizen.replay import explain_unusable_state, founder_error

    reader = SnapshotReader(initial.snapshot, state.credentials)
    try:
        if not initial.has_rows:
            reader.restore(state.applied_log.replica)
        elif state.state_file is None:
            _restore_into_memory(state, reader)
        else:
            _copy_rows(state, reader.rows(), state.state_file)
            reader.restore(state.applied_log.replica)
        state.applied_log.restart()
        if initial.has_rows:
            for entries, outcomes in filter(None, reader.rest()):
                _replay(state, entries, outcomes)
                _write_changes(state)
            _replay(state, initial.entries, {})
        else:
            _replay(state, (*reader.following(), *initial.entries), initial.outcomes or {})
    except ReplayNeedsPython as error:
        raise founder_error(error) from None
    except InvalidSnapshot as error:
        raise StorageError("the state", explain_unusable_state(error)) from None
    applied = state.applied_log.replica.applied
    if applied < initial.upto:
        raise LookupError(f"the entries of the survivors end at {applied}, not at {initial.upto}")


def _replay(state: CitizenState, entries: Sequence[Entry], outcomes: FailuresByEntry) -> None:
    from paxos_ray.citizen.replay import explain_difference

    state.applied_log.replica.check(entries)
    for difference in state.applied_log.replay(entries, outcomes):
        if not state.identity.accepts_loss:
            raise StorageError("the log", explain_difference(difference, _HOW_TO_ACCEPT))
        log.warning("%s", escaped_lines(str(difference)))


def _copy_rows(state: CitizenState, parts: Iterable[CopyPart], file: OwnStateFile) -> None:
    file.unfinished_copy()
    for part in parts:
        file.write_part(part)
    try:
        file.check_copy()
    except WrongTotals as error:
        loss = f"it was copied from a damaged file: {error.why}"
        if not state.identity.accepts_loss:
            advice = f"To continue with the remaining rows, {_HOW_TO_ACCEPT}"
            raise StorageError("the state", f"{loss}. {advice}") from None
        log.warning("the state is incomplete, since %s", escaped_lines(loss))
        file.add_up_copy().accept(file.file)
        tables = state.applied_log.replica.stored
        assert tables is not None
        tables.has_lost_rows = True


def _write_changes(state: CitizenState) -> None:
    """Write changed rows to free their memory. No checkpoint refers to the state file yet."""
    tables = state.applied_log.replica.stored
    if state.state_file is not None and tables is not None and tables.is_in_file:
        checkpoint = tables.freeze()
        state.state_file.write(tables, checkpoint, label=b"")
        tables.finish(checkpoint)


def _restore_into_memory(state: CitizenState, reader: SnapshotReader) -> None:
    """Restore a state with rows on a citizen without storage, using a temporary file."""

    def fitting(part: CopyPart) -> CopyPart:
        needed, free = _MEMORY_PER_BYTE * part.total, free_memory_bytes()
        if free is not None and needed > free:
            raise StorageError(
                "the state",
                f"without storage it needs about {needed / 1e6:,.0f} MB of memory on each node, "
                f"and {free / 1e6:,.0f} MB are free: restore it with storage (--storage)",
            )
        return part

    with TemporaryDirectory(prefix="paxos-ray-") as folder:
        file = OwnStateFile(Path(folder, "restored"), sync=False, cache_bytes=0)
        replica = state.applied_log.replica = new_replica(file)
        state.maintenance.adopt(replica)
        _copy_rows(state, map(fitting, reader.rows()), file)
        reader.restore(replica)
        assert replica.stored is not None
        replica.stored.read_all()
        file.delete_unused()


def successor_id(survivors: Sequence[tuple[str, int]]) -> str:
    """Return a new cluster ID for the recovered island.

    `survivors` lists each survivor's cluster ID and how many times it was asked to retire. The new
    ID has a higher number than any earlier recovery could have used.
    """
    number = max(recovery_count(republic) + max(1, asked) for republic, asked in survivors)
    return f"{root_of(survivors[0][0])}+{number}-{uuid.uuid4().hex[:8]}"


def precedes(republic: str, other: str) -> bool:
    """Return whether cluster `other` was recovered, directly or indirectly, from `republic`."""
    return root_of(republic) == root_of(other) and recovery_count(republic) < recovery_count(other)
