"""Opens SQLite databases with APSW, which brings its own SQLite and the extension `cksumvfs`.

Never open a citizen's files with the module `sqlite3`. Two copies of SQLite in one process release
each other's locks, and a write without the extension spoils the checksums of the pages.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary

import apsw
import apsw.sqlite_extra

from paxos_ray.system import never_free
from paxos_ray.wire.errors import StorageError

_VFS: Final = "cksmvfs"
_FLAGS: Final = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_URI
_defaults_lock = threading.RLock()  # for APSW's defaults, which the whole process shares
_paths: Final = WeakKeyDictionary[apsw.Connection, Path]()
_inherited: Final[dict[apsw.Connection, Path]] = {}  # the connections of a fork's parent


def connect(path: Path | None = None, wait_s: float = 5.0) -> apsw.Connection:
    """Open an existing file, or without a path a database in memory. A statement waits for `wait_s`
    seconds if the file is locked.

    A statement that has a result, as many pragmas do, is complete only when that is read."""
    try:
        _load_extension()
    except apsw.sqlite_extra.NotAvailable:
        why = "this build of apsw lacks the extension cksumvfs: install its wheel from PyPI"
        raise StorageError(path or "SQLite", why) from None
    db = _open_without_hooks(":memory:" if path is None else path.absolute().as_uri(), _VFS)
    db.set_busy_timeout(int(wait_s * 1000))
    # Always on: an erasure cannot find the older versions of rows in unused space.
    db.execute("PRAGMA secure_delete = ON").fetchall()
    if path is not None:
        _paths[db] = path
    return db


def close(db: apsw.Connection, is_orderly: bool = True) -> None:
    """Close a connection. Unless that `is_orderly`, its files stay as a crash would leave them."""
    if not is_orderly:
        db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    db.close()


def keep_open_at_exit() -> None:
    """Keep the end of the interpreter from closing the present connections."""
    for kept in (apsw, *_paths):  # the module closes all connections when it is freed
        never_free(kept)


def keep_inherited() -> None:
    """In a forked child, keep the parent's connections from being closed. That would move their
    journals into the files, and delete them, while the parent writes on."""
    global _defaults_lock
    _defaults_lock = threading.RLock()  # the thread that held it is gone
    _inherited.update(_paths)
    keep_open_at_exit()


def drop_inherited(directory: Path) -> None:
    """Prepare a forked child to open files that its parent has left. Otherwise SQLite would take
    them for locked by the inherited connections. It writes nothing."""
    for db, path in list(_inherited.items()):
        with suppress(apsw.Error, OSError):  # it is closed, or was in use at the fork
            if path.parent.samefile(directory) and not db.in_transaction:
                close(db, is_orderly=False)
                del _inherited[db]


def value_of(db: apsw.Connection, query: str, values: tuple[Any, ...] = ()) -> Any:
    """The result of a query for one row with one column."""
    ((value,),) = db.execute(query, values)
    return value


def rows_of(db: apsw.Connection, query: str, values: tuple[Any, ...] = ()) -> list[Any]:
    """All rows of a query."""
    return db.execute(query, values).fetchall()


def used_bytes_in(db: apsw.Connection) -> int:
    """The size of a file without its free pages."""
    pragmas = "pragma_page_count, pragma_freelist_count, pragma_page_size"
    return int(value_of(db, f"SELECT (page_count - freelist_count) * page_size FROM {pragmas}"))


@cache
def _load_extension() -> None:
    """The extension wraps the default VFS, and takes its place. The application keeps its own."""
    with _defaults_lock:
        names = apsw.vfs_names()
        if _VFS not in names:
            apsw.set_default_vfs("unix")
            try:
                apsw.sqlite_extra.load(_open_without_hooks(":memory:", "unix"), "cksumvfs")
            finally:
                apsw.set_default_vfs(names[0])


def _open_without_hooks(name: str, vfs: str) -> apsw.Connection:
    """An application's hooks, such as those of `apsw.bestpractice`, would write to the file."""
    with _defaults_lock:
        hooks = apsw.connection_hooks
        if hooks:
            apsw.connection_hooks = []
        try:
            return apsw.Connection(name, _FLAGS, vfs)
        finally:
            apsw.connection_hooks = hooks
