"""Stores the state file parts that a new citizen receives and checks for missing data.

A copy has two phases (see `storage.state_copy`). The first transfers the rows that the donor had
when the copy started. They are stored without an index, which is then built by sorting their keys
in temporary files. The second transfers the changes that the donor made in the meantime.

Checksums cannot detect a missing row, so the rows must also add up to the totals in the head.
Reading all rows is slow, and the donor's snapshot cannot wait that long at the end of the copy. The
rows are therefore summed once, when the index is built, and each later part adjusts the sums.
"""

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
        self._sort_bytes = 0  # temporary file space for the keys received so far
        self.sums: RowSums | None = None
        """Sums of the file's rows, or None before they are computed and after an error."""

    def check_room(self, part: CopyPart) -> None:
        """Check for disk space. Call this before `write`.

        Raises `NoRoom` as soon as it is clear that the whole copy, including the temporary files
        for its index, will not fit.
        """
        has_unsorted_rows = 0 < part.before.last < part.before.began
        if not has_unsorted_rows:
            self._sort_bytes = 0
        size = size_on_disk(self._path)
        # The part takes up space twice: in SQLite's journal and in the file.
        needed = max(part.total + self._sort_bytes, size + 2 * part.size)
        room = size + usable_bytes(self._path)
        if needed > room:
            raise no_room_for_state(
                self._path,
                f"the copy needs at least {needed / 1e6:,.0f} MB, "
                f"and has room for {max(room, 0) / 1e6:,.0f} MB",
            )

    def write(self, file: SqliteStateFile, part: CopyPart, on_step: Callable[[], object]) -> None:
        """Store a part with `state_copy.write_part` and update the sums."""

        def step() -> None:
            if usable_bytes(self._path) < 0:
                raise no_room_for_state(self._path)
            on_step()

        is_first_part = not part.before.last  # the first part replaces the file's contents
        sums = None if is_first_part else self.sums
        self.sums = None  # if the write fails, the sums no longer match the file
        if sums is not None:
            sums.add_part(file, part)
        self._sort_bytes += state_copy.write_part(file, part, step)
        self.sums = sums

    def add_up(self, file: SqliteStateFile, on_step: Callable[[], object]) -> RowSums:
        """Return the `sums` of an indexed copy, reading all rows if they are not yet known.

        Raises `StorageError` on failure.
        """
        if self.sums is None:
            sums = RowSums()
            sums.add_file(file, on_step)
            self.sums = sums
        return self.sums
