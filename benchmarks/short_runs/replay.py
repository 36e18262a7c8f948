"""Replays a citizen's work on a copy of its state file, without consensus or other processes."""

import gc
import pickle
import shutil
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from sys import maxsize
from time import thread_time
from typing import Any, cast

from paxos_ray.core.log import ENTRY_HEFT, Entry, heft
from paxos_ray.machines.operations import encode_pass
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage.state_file import SqliteStateFile

_TWO_DAYS_MS = 2 * 86_400_000

_recorded: list[Any] = []  # in the citizen's process


def begin_recording(_citizen: object) -> None:
    """Inside a citizen, record the state before the next entry, and every entry from then on."""
    apply = Replica.apply

    def apply_first(replica: Replica, entry: Entry) -> Any:
        _recorded.append(pickle.dumps(replica.snapshot()))
        Replica.apply = apply_later  # type: ignore[method-assign, assignment]
        return apply_later(replica, entry)

    def apply_later(replica: Replica, entry: Entry) -> Any:
        _recorded.append(entry)
        return apply(replica, entry)

    Replica.apply = apply_first  # type: ignore[method-assign, assignment]


def take_recorded(_citizen: object) -> list[Any]:
    """Inside the recording citizen, return everything recorded since the last call."""
    taken = _recorded.copy()
    del _recorded[: len(taken)]
    return taken


def copy_state_file(source: Path, target: Path) -> None:
    """Copy a file that is not being written, with its journal."""
    for suffix in ("", "-wal"):
        if Path(f"{source}{suffix}").exists():
            shutil.copy(f"{source}{suffix}", f"{target}{suffix}")


class _CountingFile(SqliteStateFile):
    look_ups = 0

    def get(self, keys: Sequence[bytes], limit_bytes: int = maxsize) -> dict[bytes, bytes]:
        self.look_ups += len(keys)
        return super().get(keys, limit_bytes)


class Replay:
    """A replica restored from the state file at `path` and the recorded `snapshot`.

    Checkpoints are triggered by the size of the changes.
    """

    def __init__(self, path: Path, snapshot: bytes, cache_bytes: int) -> None:
        self._file = _CountingFile(path)
        self._cache_bytes = cache_bytes
        self._tables = StoredTables(self._file, cache_bytes)
        self._replica = Replica(stored=self._tables)
        self._replica.restore(pickle.loads(snapshot))
        self._counts: Counter[str] = Counter()
        self._checkpoint()

    def cost_of_each(self, entries: Iterable[Entry]) -> dict[str, float]:
        """Apply the entries and return the costs per run added or removed."""
        gc.collect()
        gc.freeze()
        before = self._totals()
        self.apply(entries)
        costs = {name: total - before[name] for name, total in self._totals().items()}
        runs = abs(costs.pop("runs"))
        checkpoints = costs.pop("checkpoints")
        return {name: cost / runs for name, cost in costs.items()} | {"checkpoints": checkpoints}

    def apply(self, entries: Iterable[Entry]) -> None:
        """Apply the entries, with checkpoints along the way and at the end."""
        log_bytes = 0
        for entry in entries:
            self._replica.apply(entry)
            log_bytes += heft(entry.body) + ENTRY_HEFT
            if log_bytes + self._tables.cache.changed_bytes > self._cache_bytes // 4:
                self._checkpoint()
                log_bytes = 0
        self._checkpoint()

    def digest(self) -> str:
        """Return the digest of the replica's state."""
        return self._replica.digest()

    def expiring(self, runs: int) -> Iterator[Entry]:
        """Yield entries until the oldest `runs` runs have expired."""
        stamp = self._replica.last_stamp + _TWO_DAYS_MS
        left = max(self._run_count() - runs, 0)
        while self._run_count() > left:
            last = self._replica.applied
            yield Entry(last._replace(entry=last.entry + 1), last, stamp, encode_pass())

    def _run_count(self) -> int:
        return len(self._tables.open("accounts", "runs"))

    def _totals(self) -> dict[str, float]:
        with self._file.connection() as db:
            pages, free, page_bytes = (
                cast(int, db.execute(f"PRAGMA {name}").fetchall()[0][0])
                for name in ("page_count", "freelist_count", "page_size")
            )
        return {
            "runs": self._run_count(),
            "rows": sum(each.rows for each in self._tables._totals.values()),  # noqa: SLF001
            "bytes": (pages - free) * page_bytes,
            "look_ups": self._file.look_ups,
            "processor_us": 1e6 * thread_time(),
            **self._counts,
        }

    def _checkpoint(self) -> None:
        rows, _ = self._replica.checkpoint()
        self._tables.write(rows, [b"label"])
        self._counts.update(checkpoints=1, checkpoint_bytes=self._file.wal_bytes)
        while self._file.has_garbage(None):
            self._file.purge()
        self._file.truncate_wal()
        self._tables.finish(rows)
