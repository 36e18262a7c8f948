"""Unpacks an application's files into a directory shared by one user's processes.

Each process holds a shared lock on the directory it uses, and removing a directory requires an
exclusive lock. A killed process loses its lock, so the next process cleans up after it.

A process verifies a directory against the digest before using it. If another process is still
writing the directory, has crashed or has modified it, the new process simply creates its own.
"""

import os
import shutil
import sys
import tempfile
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from stat import S_ISREG
from typing import Final

from paxos_ray.durable.source.pieces import MAX_BYTES, SourceFiles
from paxos_ray.durable.source.startup.sitecustomize import FOLDER_VARIABLE
from paxos_ray.system.files import lock_private_folder
from paxos_ray.wire.errors import StorageError

FOLDER_PREFIX: Final = "paxos-ray-source-"

_FILE_MODE: Final = 0o700
"""All files are executable so that scripts work.

Their original modes are not part of a version, since they vary between checkouts and installations.
"""


class Folder:
    """Keeps the directory `path` from being removed for the lifetime of this object."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        finalizer = weakref.finalize(self, _release, path, lock, os.getpid())
        finalizer.atexit = False  # threads and exit handlers may still import from it


def unpacked(digest: str, fetch: Callable[[], SourceFiles], parent: Path | None = None) -> Folder:
    """Return a private directory containing the files with this digest.

    The directory is in `parent`, or by default in the temporary directory. Calls `fetch` unless a
    copy already exists. Raises `StorageError` and any error from `fetch`.
    """
    parent = Path(parent or tempfile.gettempdir()).resolve()
    prefix = f"{FOLDER_PREFIX}{digest[:16]}-"
    paths = sorted(parent.glob(f"{FOLDER_PREFIX}*"))
    folder = _reuse([path for path in paths if path.name.startswith(prefix)], digest)
    for path in paths:
        _remove_if_unused(path)
    if folder is not None:
        return folder
    files = fetch()
    if files.digest != digest or not all(map(_stays_inside, files.contents)):
        raise StorageError(parent, "the deployed files are damaged, so they were not unpacked")
    try:
        return _write(files, parent, prefix)
    except OSError as error:
        why = f"the deployed files cannot be unpacked: {error.strerror or error}"
    # Raised outside the handler, whose traceback would keep the directory alive.
    raise StorageError(parent, why)


def _stays_inside(name: str) -> bool:
    return "\0" not in name and {"", ".", ".."}.isdisjoint(name.split("/"))


def _reuse(paths: list[Path], digest: str) -> Folder | None:
    for path in paths:
        with suppress(OSError):
            lock = lock_private_folder(path, is_shared=True)
            folder = Folder(path, lock)
            if _has_files(path, digest):
                return folder
    return None


def _has_files(path: Path, digest: str) -> bool:
    """Return whether a directory has exactly this digest's files, ignoring Python's caches."""
    contents = {}
    size = 0
    for folder, folders, names in os.walk(path):
        folders[:] = [name for name in folders if name != "__pycache__"]
        if any(Path(folder, name).is_symlink() for name in folders):
            return False
        for name in names:
            file = Path(folder, name)
            status = file.lstat()
            size += status.st_size
            if size > MAX_BYTES or not S_ISREG(status.st_mode):
                return False
            contents[file.relative_to(path).as_posix()] = file.read_bytes()
    return SourceFiles(contents).digest == digest


def _write(files: SourceFiles, parent: Path, prefix: str) -> Folder:
    parent.mkdir(parents=True, exist_ok=True)
    folder = None
    while folder is None:
        path = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
        with suppress(BlockingIOError, FileNotFoundError):  # another process mistook it for unused
            folder = Folder(path, lock_private_folder(path, is_shared=True))
    for name, content in files.contents.items():
        file = folder.path / name
        file.parent.mkdir(parents=True, exist_ok=True)
        with open(file, "xb", opener=lambda new, flags: os.open(new, flags, _FILE_MODE)) as stream:
            stream.write(content)
    return folder


def _release(path: Path, lock: int, owner: int) -> None:
    if os.getpid() == owner:  # a forked child may have closed and reused the descriptor
        os.close(lock)
        _remove_if_unused(path)


def _remove_if_unused(path: Path) -> None:
    with suppress(OSError):
        lock = lock_private_folder(path, is_shared=False)
        try:
            shutil.rmtree(path, ignore_errors=True)
        finally:
            os.close(lock)


def forget_earlier_versions() -> None:
    """Remove the directories of earlier versions from `sys.path`.

    Many applications add their own root to the path, where an earlier version's files would be
    mistaken for this program's. That version does not need the entry, since its imports are
    redirected to its own packages anyway.
    """
    own = os.getenv(FOLDER_VARIABLE)
    for entry in list(sys.path):
        folder = os.path.normpath(str(entry))
        if os.path.basename(folder).startswith(FOLDER_PREFIX) and folder != own:
            with suppress(ValueError):  # another thread removed it
                sys.path.remove(entry)
