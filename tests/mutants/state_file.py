"""Bugs that violate the rules for tables stored in a state file."""

from collections.abc import Iterator

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.replica.idempotency import IdempotencyKeys, RetiredKeys
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.stored import file_rows
from paxos_ray.machines.stored.changes import Ranges
from paxos_ray.machines.stored.file_rows import FileRows
from paxos_ray.machines.stored.rows import StoredRows
from paxos_ray.machines.stored.tables import StoredTables
from tests.core.harness import plant
from tests.mutants.mutant import mutant, with_late_activations
from tests.mutants.workflows import workflows
from tests.simulator.seeds import Workload, run_schedule
from tests.simulator.workloads import stored_twin
from tests.simulator.workloads.key_bursts import KEYS_HOLD
from tests.simulator.workloads.stored_twin import (
    BAD_READ,
    LOG_CONTINUES,
    PAIRED,
    SAME_STATE,
    SOUND_FILE,
    StoredTwin,
)
from tests.simulator.world.citizen_file import SimulatedCitizenFile
from tests.simulator.world.state_file import SimulatedStateFile, SimulatedTransaction


def stored(seed: int) -> str | None:
    """Run the seed's schedule with a replica backed by a state file."""
    return run_schedule(seed, workload=Workload.STORED).failure


@mutant(SAME_STATE, run=with_late_activations(stored))
def cache_outlives_a_change(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: the cache still holds a row's old value after a checkpoint."""
    plant(patch, StoredRows, "_set", "self._cache.forget(self._cache_owner, key)", "0")


@mutant(SAME_STATE, run=stored)
def unwritten_changes_not_read(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a range read omits changes that are still being written."""
    plant(patch, StoredRows, "_items", ", *self._unwritten]", "]")


@mutant(SAME_STATE, run=with_late_activations(stored))
def cleared_range_still_read(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: rows in a deleted range remain visible until the next checkpoint."""
    patch.setattr(Ranges, "gaps", lambda _, start, end, __: iter([(start, end)]))


@mutant(SAME_STATE, run=stored)
def size_lost_in_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the head is missing the table sizes."""
    plant(patch, Table, "load", "natural(snapshot)", "0")


@mutant(SAME_STATE, SOUND_FILE, run=with_late_activations(stored))
def rows_written_without_their_head(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: a failed checkpoint's rows end up in the file anyway."""
    plant(patch, SimulatedTransaction, "__init__", "rows.copy()", "rows")


@mutant(SAME_STATE, run=stored)
def failed_checkpoint_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: a failed checkpoint's changes are missing from the next one."""
    plant(patch, StoredTables, "_applying", "layers or [Changes()]", "layers[:1] or [Changes()]")


@mutant(BAD_READ, "OSError in the core or the simulation", run=with_late_activations(stored))
def bad_read_becomes_a_reply(patch: pytest.MonkeyPatch) -> None:
    """A bad read is no reply: a read error is caught like an ordinary operation error."""
    patch.setattr(file_rows, "UnreadableState", OSError)


@mutant(SOUND_FILE, SAME_STATE, run=with_late_activations(stored))
def removed_range_stays_in_the_totals(patch: pytest.MonkeyPatch) -> None:
    """Damage is found: a table's stored checksum still includes rows from a deleted range."""
    plant(patch, FileRows, "applying", "hashes -= removed.hashes", "pass")


@mutant(SAME_STATE, run=with_late_activations(workflows))
def keys_do_not_expire_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a replica does not look for expiring keys after opening its file."""
    plant(patch, IdempotencyKeys, "restore", "-inf", "inf if type(calls) is int else -inf")


@mutant(KEYS_HOLD, run=with_late_activations(workflows))
def keys_of_a_successor_removed(patch: pytest.MonkeyPatch) -> None:
    """Nothing scans: a new object's keys are deleted along with its retired namesake's keys."""
    patch.setattr(RetiredKeys, "give_to_successor", lambda *_: None)


@mutant(KEYS_HOLD, run=with_late_activations(workflows))
def retired_keys_still_found(patch: pytest.MonkeyPatch) -> None:
    """Nothing scans: a retired object's keys stay in effect until they are deleted."""
    plant(patch, IdempotencyKeys, "_find", "name in self.retired.next_keys", "False")


@mutant(LOG_CONTINUES, run=stored)
def rows_before_the_log_is_synced(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the rows are committed before the preceding log entries are synced."""
    plant(patch, StoredTwin, "_writing_with_rows", "file.flush()", "pass")


@mutant(LOG_CONTINUES, run=stored)
def log_trimmed_before_the_rows(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the log is trimmed before the rows are committed."""
    plant(
        patch, StoredTwin, "_writing_with_rows", "file.flush()", "file.flush(); file.trim(position)"
    )


@mutant(PAIRED, run=stored)
def rows_before_their_label(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the head is labeled only after the rows are committed."""
    adopting = StoredTwin._adopting
    add_label = SimulatedCitizenFile.add_label
    labels: dict[int, bytes] = {}

    def adopt_with_label(twin: StoredTwin, number: int, position: Position) -> Iterator[None]:
        if twin._tables.is_in_file:
            add_label(twin._citizen_file, number, labels[number])
        return adopting(twin, number, position)

    patch.setattr(SimulatedCitizenFile, "add_label", lambda _, *pair: labels.update([pair]))
    patch.setattr(StoredTwin, "_adopting", adopt_with_label)


@mutant(PAIRED, run=stored)
def head_adopted_before_the_rows(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the head is adopted before the rows are committed."""
    labelling = "file.add_label(number, label)"
    plant(patch, StoredTwin, "_writing_with_rows", labelling, f"{labelling}; file.adopt(number)")


@mutant(PAIRED, run=stored)
def no_adoption_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: a restart uses the old head with the rows of the next checkpoint."""
    plant(patch, stored_twin, "unadopted_among", "number == min(labels)", "True")


@mutant(SAME_STATE, SOUND_FILE, run=with_late_activations(stored))
def conversion_keeps_old_rows(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: a conversion starts with rows left over from an interrupted one."""
    patch.setattr(SimulatedStateFile, "empty", lambda _: None)


@mutant(SAME_STATE, run=with_late_activations(stored))
def failed_conversion_loses_rows(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: after a failed conversion, tables contain only their later changes."""
    plant(patch, StoredTables, "give_up", "rows.in_memory()", "rows.pending()[0].rows")


@mutant(SAME_STATE, run=with_late_activations(stored))
def snapshot_in_a_conversion_is_old(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a mid-conversion snapshot omits changes since the conversion began."""
    plant(patch, StoredRows, "in_memory", "changes.apply_to(oldest.rows)", "pass")


@mutant(SAME_STATE, run=stored)
def copy_without_pending_changes(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a joining citizen receives the file's rows but no later changes."""
    plant(patch, Replica, "snapshot", "stored.pending()", "None")


@mutant(SAME_STATE, run=with_late_activations(stored))
def copy_without_unwritten_changes(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a joining citizen misses changes that are still being written."""
    plant(patch, StoredTables, "pending", "rows.pending()", "rows.pending()[:1]")


@mutant(SAME_STATE, SOUND_FILE, run=with_late_activations(stored))
def copy_is_out_of_date(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a copy completes even though a checkpoint has since changed the file."""
    plant(patch, SimulatedStateFile, "has_same_commit", "self._head is copy._head", "copy._head")


@mutant(SOUND_FILE, run=with_late_activations(stored))
def scan_ignores_checkpoints(patch: pytest.MonkeyPatch) -> None:
    """Damage is found: a checkpoint does not adjust the checksums of a scan in progress."""
    plant(patch, StoredTables, "write", "self._checked = checked", "pass")
