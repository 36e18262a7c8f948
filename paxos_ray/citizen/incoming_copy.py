"""Stores the parts of a state file that a new citizen receives, and checks that none is missing.

A copy comes in two phases: see `storage.state_copy`. First come the rows that the donor had when it
began. They are stored without an index, which is then built by sorting their keys in temporary
files. After that come the changes that the donor has made meanwhile.

No checksum shows that a row is missing, so the rows must also add up to the totals in the head.
Reading them all takes long, and at the end of the copy the donor's snapshot cannot wait for that.
So they are added up once, when the index is built, and each later part corrects these sums.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from paxos_ray.storage import state_copy
from paxos_ray.storage.copy_totals import RowSums
from paxos_ray.storage.disk import no_room_for_state
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.file import size_on_disk
from paxos_ray.storage.state_copy import CopyPart
from paxos_ray.storage.state_file import SqliteStateFile


class IncomingCopy:
    """The copy that is being written to the state file at `path`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._sort_bytes = 0  # of the temporary files, for the keys that were received so far
        self.sums: RowSums | None = None
        """The sums of the rows in the file; None until they are added up, and after an error."""

    def check_room(self, part: CopyPart) -> None:
        """Call this before `write`. Raises `NoRoom` as soon as it is known that the whole copy does
        not fit, with the temporary files for its index."""
        has_unsorted_rows = 0 < part.before.last < part.before.began
        if not has_unsorted_rows:
            self._sort_bytes = 0
        size = size_on_disk(self._path)
        # The part needs room twice: in SQLite's journal, and in the file.
        needed = max(part.total + self._sort_bytes, size + 2 * part.size)
        room = size + usable_bytes(self._path)
        if needed > room:
            raise no_room_for_state(
                self._path,
                f"the copy needs at least {needed / 1e6:,.0f} MB, "
                f"and has room for {max(room, 0) / 1e6:,.0f} MB",
            )

    def write(self, file: SqliteStateFile, part: CopyPart, on_step: Callable[[], object]) -> None:
        """Store a part, as `state_copy.write_part` does, and correct the sums."""

        def step() -> None:
            if usable_bytes(self._path) < 0:
                raise no_room_for_state(self._path)
            on_step()

        is_first_part = not part.before.last  # it replaces all that the file had
        sums = None if is_first_part else self.sums
        self.sums = None  # if the write fails, they no longer fit the file
        if sums is not None:
            sums.add_part(file, part)
        self._sort_bytes += state_copy.write_part(file, part, step)
        self.sums = sums

    def add_up(self, file: SqliteStateFile, on_step: Callable[[], object]) -> RowSums:
        """The `sums` of a copy that has its index. If they are not known, this reads all rows.
        Raises `StorageError`."""
        if self.sums is None:
            sums = RowSums()
            sums.add_file(file, on_step)
            self.sums = sums
        return self.sums
