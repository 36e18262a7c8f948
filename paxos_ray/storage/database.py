"""Open SQLite databases with APSW, which bundles SQLite and `cksumvfs`.

Never open a citizen's files with the `sqlite3` module. Two copies of SQLite in one process release
each other's locks, and writing without the `cksumvfs` extension invalidates the page checksums.
"""

import threading
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote
from weakref import WeakKeyDictionary

import apsw
import apsw.sqlite_extra

from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.system.fork_safety import module_lock, temporary_change
from paxos_ray.system.resources import never_free
from paxos_ray.wire.errors import StorageError

SUMMING_VFS: Final = "cksmvfs"
"""The name of the VFS that maintains page checksums."""

_FLAGS: Final = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI
# Guards APSW's process-wide defaults.
_defaults_lock = module_lock(globals(), "_defaults_lock", threading.RLock)
_paths: Final = WeakKeyDictionary[apsw.Connection, Path]()
_inherited: Final[dict[apsw.Connection, Path]] = {}  # connections inherited across a fork

_MAX_IN_MEMORY_BYTES = 64 << 20  # a larger copy goes to an unnamed temporary file
_NO_SPACE_CODES = apsw.SQLITE_FULL, apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_GETTEMPPATH


def connect(
    path: Path | None = None, wait_s: float = 5.0, vfs: str = SUMMING_VFS
) -> apsw.Connection:
    """Open an existing file, or an in-memory database if no path is given.

    Statements wait up to `wait_s` seconds for a locked file. A statement that returns rows, as many
    pragmas do, does not complete until the rows are read.
    """
    try:
        _load_extension()
    except apsw.sqlite_extra.NotAvailable:
        why = (
            "this build of apsw does not include the cksumvfs extension: install its wheel from "
            "PyPI"
        )
        raise StorageError(path or "SQLite", why) from None
    # `Path.as_uri` would import an HTTP client.
    uri = ":memory:" if path is None else f"file://{quote(bytes(path.absolute()))}"
    db = _open_without_hooks(uri, vfs)
    db.set_busy_timeout(int(wait_s * 1000))
    # Always on, because an erasure cannot find old row versions in free space.
    db.execute("PRAGMA secure_delete = ON").fetchall()
    if path is not None:
        _paths[db] = path
    return db


def close(db: apsw.Connection, is_orderly: bool = True) -> None:
    """Close a connection. With `is_orderly=False`, leave its files as a crash would."""
    if not is_orderly:
        db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    db.close()


def keep_open_at_exit() -> None:
    """Prevent interpreter shutdown from closing the current connections."""
    for kept in (apsw, *_paths):  # the module closes all connections when it is freed
        never_free(kept)


def keep_inherited() -> None:
    """Prevent a forked child from closing its parent's connections.

    Closing them would checkpoint and delete their write-ahead logs while the parent is still
    writing.
    """
    _inherited.update(_paths)
    keep_open_at_exit()


def drop_inherited(directory: Path) -> None:
    """Prepare a forked child to open files that its parent no longer uses.

    Otherwise, SQLite would consider the files locked by the inherited connections. Nothing is
    written.
    """
    for db, path in list(_inherited.items()):
        with suppress(apsw.Error, OSError):  # already closed, or in use during the fork
            if path.parent.samefile(directory) and not db.in_transaction:
                close(db, is_orderly=False)
                del _inherited[db]


def value_of(db: apsw.Connection, query: str, values: tuple[Any, ...] = ()) -> Any:
    """Run a query that returns one row with one column and return that value."""
    ((value,),) = db.execute(query, values)
    return value


def rows_of(db: apsw.Connection, query: str, values: tuple[Any, ...] = ()) -> list[Any]:
    """Run a query and return all rows."""
    return db.execute(query, values).fetchall()


def format_of(db: apsw.Connection, path: Path, application: int, kind: str, latest: int) -> int:
    """Return a file's format version.

    Raises `StorageError` unless it has this `application` ID and a format up to `latest`.
    """
    version: int = value_of(db, "PRAGMA user_version")
    if value_of(db, "PRAGMA application_id") != application:
        raise StorageError(path, f"this is not a citizen's {kind}")
    if version > latest:
        reason = f"it has format {version}, and this release reads formats up to {latest}"
        raise StorageError(path, f"{reason}: install the release that wrote it, or a later one")
    return version


def used_bytes_in(db: apsw.Connection) -> int:
    """Return the database's size, excluding free pages."""
    pragmas = "pragma_page_count, pragma_freelist_count, pragma_page_size"
    return int(value_of(db, f"SELECT (page_count - freelist_count) * page_size FROM {pragmas}"))


@cache
def _load_extension() -> None:
    """Load `cksumvfs` without changing the application's default VFS.

    The extension wraps the default VFS and makes itself the new default.
    """
    with _defaults_lock:
        names = apsw.vfs_names()
        if SUMMING_VFS not in names:
            with temporary_change(lambda: apsw.set_default_vfs(names[0])):
                apsw.set_default_vfs("unix")
                apsw.sqlite_extra.load(_open_without_hooks(":memory:", "unix"), "cksumvfs")


def _open_without_hooks(name: str, vfs: str) -> apsw.Connection:
    """Open a connection without running the application's connection hooks.

    Hooks such as those in `apsw.bestpractice` would write to the file.
    """
    with _defaults_lock:
        hooks = apsw.connection_hooks
        with temporary_change(lambda: setattr(apsw, "connection_hooks", hooks)):
            if hooks:
                apsw.connection_hooks = []
            return apsw.Connection(name, _FLAGS, vfs)


def vacuum(db: apsw.Connection, path: Path, max_bytes: int) -> str | None:
    """Rebuild the file unless it contains more than `max_bytes` of live data.

    A file that an earlier release wrote without `secure_delete` keeps deleted rows both in its free
    pages and in the unused parts of its other pages. Only a `VACUUM` reaches both. It is a single
    transaction, so a crash leaves the file intact.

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
