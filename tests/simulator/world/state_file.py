"""An in-memory state file whose reads and writes can fail. See `machines.stored.file`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from sys import maxsize

from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.stored.file import Row, Scan


class SimulatedTransaction:
    """Modifies a copy of a file's `rows` and `head`."""

    def __init__(self, rows: Pages[bytes, bytes], head: list[bytes]) -> None:
        self.rows = rows.copy()
        self.head = head

    def clear(self, start: bytes, end: bytes) -> None:
        """See `Transaction.clear`."""
        self.rows.discard(start, end)

    drop = clear

    def delete(self, keys: Sequence[bytes]) -> None:
        """See `Transaction.delete`."""
        for key in keys:
            self.rows.pop(key, None)

    def put(self, rows: Sequence[Row]) -> None:
        """See `Transaction.put`."""
        for key, value in rows:
            self.rows[key] = value

    def set_head(self, pieces: Iterable[bytes]) -> None:
        """See `Transaction.set_head`."""
        self.head = list(pieces)


class SimulatedStateFile:
    """A state file with fault injection.

    Each read and commit first calls `fails`, and raises `OSError` if it returns true. A scan
    returns at most `rows_per_scan` rows, as if they were large.
    """

    def __init__(self, fails: Callable[[], bool] = bool, rows_per_scan: int = 1_000) -> None:
        self.rows: Pages[bytes, bytes] = Pages()
        self.rows_read = 0
        """How many keys were looked up, and how many rows were scanned."""
        self._head: list[bytes] = []
        self._fails = fails
        self._rows_per_scan = rows_per_scan

    def get(self, keys: Sequence[bytes], limit_bytes: int = maxsize) -> dict[bytes, bytes]:
        """See `StateFile.get`."""
        self._access()
        self.rows_read += len(keys)
        return {key: value for key in keys if (value := self.rows.get(key)) is not None}

    def scan(self, start: bytes, end: bytes, reverse: bool, most: int) -> Scan:
        """See `StateFile.scan`."""
        self._access()
        most = min(most, self._rows_per_scan)
        rows = list(islice(self.rows.items(start, end, reverse), most))
        self.rows_read += len(rows)
        return Scan(rows, len(rows) == most)

    def head(self) -> Iterator[bytes]:
        """See `StateFile.head`."""
        return iter(self._head)

    @contextmanager
    def transaction(self) -> Iterator[SimulatedTransaction]:
        """See `StateFile.transaction`."""
        transaction = SimulatedTransaction(self.rows, self._head)
        yield transaction
        self._access()
        self.rows = transaction.rows
        self._head = transaction.head

    def empty(self) -> None:
        """Remove the rows and the head."""
        self.rows = Pages()
        self._head = []

    def copy(self) -> SimulatedStateFile:
        """Return a new file with the current rows and head."""
        copy = SimulatedStateFile(self._fails, self._rows_per_scan)
        copy.rows = self.rows.copy()
        copy._head = self._head
        return copy

    def has_same_commit(self, copy: SimulatedStateFile) -> bool:
        """Return whether nothing has been written since `copy` was made."""
        return self._head is copy._head

    def _access(self) -> None:
        if self._fails():
            raise OSError("the simulated disk has failed")
