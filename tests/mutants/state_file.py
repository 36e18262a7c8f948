"""The rules of tables that lie in a state file."""

from __future__ import annotations

import pytest

from paxos_ray.machines.replica.idempotency import IdempotencyKeys
from paxos_ray.machines.replica.retired_keys import RetiredKeys
from paxos_ray.machines.standard.table import Table
from paxos_ray.machines.stored import file_rows
from paxos_ray.machines.stored.changes import Ranges
from paxos_ray.machines.stored.file_rows import FileRows
from paxos_ray.machines.stored.rows import StoredRows
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.simulation.workloads.key_bursts import KEYS_HOLD
from paxos_ray.simulation.workloads.stored_twin import BAD_READ, SAME_STATE, SOUND_FILE
from paxos_ray.simulation.world.state_file import SimulatedTransaction
from tests.core.harness import plant
from tests.mutants.mutant import mutant
from tests.mutants.workflows import workflows


@mutant(SAME_STATE, run=workflows)
def cache_outlives_a_change(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: after a checkpoint, the cache still has the old value of a row."""
    plant(patch, StoredRows, "_set", "self._cache.forget(self._cache_owner, key)", "0")


@mutant(SAME_STATE, run=workflows)
def unwritten_changes_not_read(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a range is read without the changes that are being written."""
    plant(patch, StoredRows, "_items", "[self._recent, *self._unwritten]", "[self._recent]")


@mutant(SAME_STATE, run=workflows)
def cleared_range_still_read(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: the rows of a range that was removed are read until a checkpoint."""
    patch.setattr(Ranges, "gaps", lambda _, start, end, __: iter([(start, end)]))


@mutant(SAME_STATE, run=workflows)
def size_lost_in_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the head lacks the sizes of the tables."""
    plant(patch, Table, "load", "natural(snapshot)", "0")


@mutant(SAME_STATE, SOUND_FILE, run=workflows)
def rows_written_without_their_head(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the rows of a checkpoint that fails are in the file all the same."""
    plant(patch, SimulatedTransaction, "__init__", "rows.copy()", "rows")


@mutant(SAME_STATE, run=workflows)
def failed_checkpoint_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Atomic checkpoint: the next checkpoint lacks the changes of one that has failed."""
    plant(patch, StoredTables, "_applying", "layers or [Changes()]", "layers[:1] or [Changes()]")


@mutant(BAD_READ, "OSError in the core or the simulation", run=workflows)
def bad_read_becomes_a_reply(patch: pytest.MonkeyPatch) -> None:
    """A bad read is no reply: its error is caught like that of any operation."""
    patch.setattr(file_rows, "UnreadableState", OSError)


@mutant(SOUND_FILE, SAME_STATE, run=workflows)
def removed_range_stays_in_the_totals(patch: pytest.MonkeyPatch) -> None:
    """Damage is found: the stored sum of a table still has the rows of a range that was removed."""
    plant(patch, FileRows, "applying", "hashes -= removed.hashes", "pass")


@mutant(SAME_STATE, run=workflows)
def keys_do_not_expire_after_a_restart(patch: pytest.MonkeyPatch) -> None:
    """Same state anywhere: a replica that opens its file does not look for keys that expire."""
    plant(patch, IdempotencyKeys, "restore", "-inf", "inf if type(calls) is int else -inf")


@mutant(KEYS_HOLD, run=workflows)
def keys_of_a_successor_removed(patch: pytest.MonkeyPatch) -> None:
    """Nothing scans: the keys of a new object go with those of a retired one of the same name."""
    patch.setattr(RetiredKeys, "give_to_successor", lambda *_: None)


@mutant(KEYS_HOLD, run=workflows)
def retired_keys_still_found(patch: pytest.MonkeyPatch) -> None:
    """Nothing scans: the keys of a retired object hold until they are removed."""
    plant(patch, IdempotencyKeys, "_find", "name in self.retired.next_keys", "False")
