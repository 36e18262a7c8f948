"""The files of the large values that a citizen of a stored island keeps.

They are in a folder beside the citizen's own file. A complete value's file is named by its id.
While pieces are missing, the name ends with `DRAFT`.

When a citizen starts, it hard-links the values that it lacks from the other folders on its disk, as
spares. So a recovered island has the values of its predecessor, whose folders are then deleted. A
spare becomes the citizen's copy when the value is needed."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from paxos_ray.retry import Deadline
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.locations import make_directory
from paxos_ray.system import start_writeback, sync_to_disk
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import PIECE_BYTES, Content, digest_of

FOLDER = ".values"
"""The suffix of the folder's name, whose stem is that of the citizen's file."""

DRAFT = ".part"

SPARE = ".spare"

_LOCK_WAIT_S = 2.0  # a process that holds the lock for longer may be stopped
_LOCK_POLL_S = 0.002


def folder_of(citizen: Path) -> Path:
    """The folder for the large values of the citizen that has this file."""
    return citizen.with_suffix(FOLDER)


def folders_in(directory: Path) -> list[Path]:
    """The citizens' folders in an island's directory. That of a backup is not among them."""
    return [folder for folder in sorted(directory.glob(f"*{FOLDER}")) if not _is_of_backup(folder)]


def _is_of_backup(folder: Path) -> bool:
    return folder.with_suffix("").is_file()


def delete_values(citizen: Path) -> None:
    """Delete the large values of the citizen that had this file."""
    shutil.rmtree(folder_of(citizen), ignore_errors=True)


def files_in(folder: Path) -> Iterator[tuple[str, Path]]:
    """The complete files in a folder, each with the id of its value."""
    for path in sorted(folder.glob("[!.]*")):
        if path.suffix != DRAFT:
            yield path.name.partition(".")[0], path


def is_intact(id: str, path: Path) -> bool:
    """Whether this file can be read, and has the value with this id."""
    try:
        return digest_of(_pieces(path, PIECE_BYTES)) == id
    except OSError:
        return False


def _pieces(path: Path, size: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        while piece := file.read(size):
            yield piece


class ValueFiles:
    """The files in one folder, for one thread per value at a time. Raises `OSError`."""

    def __init__(self, folder: Path, sync: bool) -> None:
        self._folder, self._sync = folder, sync
        self._spares: dict[str, list[Path]] = {}
        for draft in folder.glob(f"*{DRAFT}"):
            draft.unlink()
        for other in folders_in(folder.parent):
            for id, path in files_in(other) if other != folder else ():
                if not (folder / id).exists():
                    with suppress(OSError):  # it is linked already, is gone, or cannot be linked
                        make_directory(folder, sync)
                        os.link(path, folder / f"{id}.{path.stat().st_ino}{SPARE}")
        for id, path in files_in(folder):
            if path.suffix == SPARE:
                self._spares.setdefault(id, []).append(path)
        if self._spares:
            self._sync_path(folder)

    def ids(self) -> list[str]:
        """The ids of the values that have a complete file, or a spare."""
        return sorted({id for id, _ in files_in(self._folder)})

    def version(self, id: str) -> Hashable | None:
        """Changes when the value's file is written or replaced; None if there is no file."""
        try:
            stat = os.stat(self._folder / id)
        except FileNotFoundError:
            return None
        return stat.st_ino, stat.st_size, stat.st_mtime_ns

    def write(self, content: Content, number: int, piece: bytes) -> None:
        """Write a piece of a value that is not complete yet. Raises `StorageError` if the rest of
        the value does not fit on the disk without its reserve."""
        draft = self._draft(content.id)
        offset = number * content.piece_bytes
        with self._as_storage_error(), self._one_writer():
            written = draft.stat().st_size if draft.exists() else 0
            if usable_bytes(self._folder.parent) < max(len(piece), content.size - written):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            make_directory(self._folder, self._sync)
            with open(os.open(draft, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.seek(offset)
                file.write(piece)
        if self._sync:
            start_writeback(draft, offset, len(piece))

    def written(self, content: Content) -> Iterator[bytes]:
        """All pieces of a value that is not complete yet."""
        return _pieces(self._draft(content.id), content.piece_bytes)

    def complete(self, content: Content) -> None:
        """Replace the value's file by its draft, all of whose pieces are written. Raises
        `StorageError`."""
        with self._as_storage_error():
            self._sync_path(self._draft(content.id))
            self._draft(content.id).replace(self._folder / content.id)
            self._sync_path(self._folder)

    def abandon(self, id: str) -> None:
        """Delete the pieces of a value that is not complete."""
        self._draft(id).unlink(missing_ok=True)

    def stored(self, content: Content) -> Iterator[bytes]:
        """All pieces of a complete value."""
        return _pieces(self._folder / content.id, content.piece_bytes)

    def read(self, content: Content, number: int) -> bytes:
        """A piece of a complete value."""
        with (self._folder / content.id).open("rb") as file:
            file.seek(number * content.piece_bytes)
            return file.read(content.piece_bytes)

    def use_spare(self, id: str) -> bool:
        """Replace the value's file by its next spare. Returns whether there was one."""
        while self._spares.get(id):
            with suppress(FileNotFoundError):
                self._spares[id].pop().replace(self._folder / id)
                self._sync_path(self._folder)
                return True
        return False

    def make_private(self, content: Content) -> None:
        """Delete the spares of a value whose file is intact. If it is also another citizen's file,
        by a hard link, copy it if there is space, so that damage to one leaves the other intact."""
        self._delete_spares(content.id)
        if self._is_shared(content.id):
            with suppress(OSError):
                for number, piece in enumerate(self.stored(content)):
                    self.write(content, number, piece)
                self.complete(content)
            self.abandon(content.id)

    def delete(self, id: str) -> None:
        """Delete all files of a value."""
        self._delete_spares(id)
        self.abandon(id)
        (self._folder / id).unlink(missing_ok=True)

    def _draft(self, id: str) -> Path:
        return self._folder / f"{id}{DRAFT}"

    def _delete_spares(self, id: str) -> None:
        for spare in self._spares.pop(id, ()):
            spare.unlink(missing_ok=True)

    def _is_shared(self, id: str) -> bool:
        own = self._folder / id
        for other in folders_in(self._folder.parent) if own.stat().st_nlink > 1 else ():
            with suppress(FileNotFoundError):
                if other != self._folder and own.samefile(other / id):
                    return True
        return False

    @contextmanager
    def _one_writer(self) -> Iterator[None]:
        """Lets the island's citizens on this disk write one at a time, where the filesystem has
        locks. Otherwise they could all count on the same free space."""
        directory = os.open(self._folder.parent, os.O_RDONLY)
        try:
            deadline = Deadline(_LOCK_WAIT_S)
            with suppress(OSError):
                while not _try_lock(directory) and not deadline.expired:
                    time.sleep(_LOCK_POLL_S)
            yield
        finally:
            with suppress(OSError):  # closing is not enough if the process has forked meanwhile
                fcntl.flock(directory, fcntl.LOCK_UN)
            os.close(directory)

    @contextmanager
    def _as_storage_error(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            reason = (
                "the disk is full" if full else f"it cannot be written: {error.strerror or error}"
            )
            raise StorageError(self._folder, reason) from None

    def _sync_path(self, path: Path) -> None:
        if self._sync:
            sync_to_disk(path)


def _try_lock(file: int) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
