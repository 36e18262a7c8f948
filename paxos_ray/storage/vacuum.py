"""Rebuilds an SQLite file that an earlier release wrote without `secure_delete`.

Such a file keeps deleted rows both in its free pages and in the unused parts of its other pages.
Only a `VACUUM` reaches both. It is a single transaction, so a crash leaves the file intact.
"""

from pathlib import Path

import apsw

from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.storage.database import used_bytes_in
from paxos_ray.storage.disk_space import usable_bytes

_MAX_IN_MEMORY_BYTES = 64 << 20  # a larger copy goes to an unnamed temporary file
_NO_SPACE_CODES = apsw.SQLITE_FULL, apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_GETTEMPPATH


def vacuum(db: apsw.Connection, path: Path, max_bytes: int) -> str | None:
    """Rebuild the file unless it contains more than `max_bytes` of live data.

    The old pages remain until the write-ahead log is truncated. If the file was not rebuilt, return
    the reason.
    """
    size = used_bytes_in(db)
    if size > max_bytes:
        return f"it is too large to rebuild while it is in use ({byte_size(size)})"
    no_space = f"rebuilding it needs {byte_size(2 * size)} of free disk and temporary space"
    if usable_bytes(path) < 2 * size:
        return no_space
    db.execute(f"PRAGMA temp_store = {'MEMORY' if size <= _MAX_IN_MEMORY_BYTES else 'FILE'}")
    try:
        db.execute("VACUUM")
    except apsw.InterruptError:
        return "rebuilding it was cancelled"
    except apsw.Error as error:
        if getattr(error, "extendedresult", None) in _NO_SPACE_CODES:
            return no_space
        raise
    return None
