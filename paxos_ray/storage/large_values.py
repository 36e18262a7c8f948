"""The files in which a stored island's citizen keeps large values.

The files are in a directory next to the citizen's file. A complete value's file is named after its
ID. While pieces are missing, the name ends with `DRAFT`.

On startup, a citizen hard-links any values that it is missing from the other directories on its
disk, as spares. This is how a recovered island inherits the values of its predecessor, whose
directories are then deleted. A spare becomes the citizen's copy when the value is needed.
"""

import errno
import fcntl
import os
import shutil
import time
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from paxos_ray.retry import Deadline
from paxos_ray.storage.disk_space import usable_bytes
from paxos_ray.storage.locations import make_directory
from paxos_ray.system.files import start_writeback, sync_to_disk
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import PIECE_BYTES, Content, digest_of

FOLDER = ".values"
"""The suffix of the value directory, which shares the citizen file's stem."""

DRAFT = ".part"

SPARE = ".spare"

CITIZEN_GLOB = "*-" + "[0-9a-f]" * 12
"""Matches a citizen's ID and cookie. An island's directory may also contain the user's files."""

_LOCK_WAIT_S = 2.0  # a process that holds the lock for longer may be suspended
_LOCK_POLL_S = 0.002


def folder_of(citizen: Path) -> Path:
    """Return the large-value directory for a citizen's file."""
    return citizen.with_suffix(FOLDER)


def folders_in(directory: Path) -> list[Path]:
    """List the citizens' value directories in an island's directory, skipping backups."""
    folders = sorted(directory.glob(CITIZEN_GLOB + FOLDER))
    return [folder for folder in folders if not _belongs_to_backup(folder)]


def _belongs_to_backup(folder: Path) -> bool:
    return folder.with_suffix("").is_file()


def delete_values(citizen: Path) -> None:
    """Delete the large values that belong to a citizen's file."""
    shutil.rmtree(folder_of(citizen), ignore_errors=True)


def files_in(folder: Path) -> Iterator[tuple[str, Path]]:
    """Yield the value ID and path of each complete file in a directory."""
    for path in sorted(folder.glob("[!.]*")):
        if path.suffix != DRAFT:
            yield path.name.partition(".")[0], path


def is_intact(id: str, path: Path) -> bool:
    """Return whether a file is readable and contains the value with this ID."""
    try:
        return digest_of(_pieces(path, PIECE_BYTES)) == id
    except OSError:
        return False


def _pieces(path: Path, size: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        while piece := file.read(size):
            yield piece


class ValueFiles:
    """The value files in one directory.

    Only one thread at a time may work on a given value. Methods can raise `OSError`.
    """

    def __init__(self, folder: Path, sync: bool) -> None:
        self._folder, self._sync = folder, sync
        self._spares: dict[str, list[Path]] = {}
        for draft in folder.glob(f"*{DRAFT}"):
            draft.unlink()
        for other in folders_in(folder.parent):
            for id, path in files_in(other) if other != folder else ():
                if not (folder / id).exists():
                    with suppress(OSError):  # already linked, deleted, or not linkable
                        make_directory(folder, sync)
                        os.link(path, folder / f"{id}.{path.stat().st_ino}{SPARE}")
        for id, path in files_in(folder):
            if path.suffix == SPARE:
                self._spares.setdefault(id, []).append(path)
        if self._spares:
            self._sync_path(folder)

    def ids(self) -> list[str]:
        """Return the IDs of the values that have a complete file or a spare."""
        return sorted({id for id, _ in files_in(self._folder)})

    def version(self, id: str) -> Hashable | None:
        """Return a token that changes when the value's file is written or replaced.

        Returns None if there is no file.
        """
        try:
            stat = os.stat(self._folder / id)
        except FileNotFoundError:
            return None
        return stat.st_ino, stat.st_size, stat.st_mtime_ns

    def write(self, content: Content, number: int, piece: bytes) -> None:
        """Write one piece of an incomplete value.

        Raises `StorageError` if the rest of the value does not fit on the disk without using the
        reserve.
        """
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
        """Yield all pieces of an incomplete value."""
        return _pieces(self._draft(content.id), content.piece_bytes)

    def complete(self, content: Content) -> None:
        """Replace the value's file with its fully written draft. Raises `StorageError`."""
        with self._as_storage_error():
            self._sync_path(self._draft(content.id))
            self._draft(content.id).replace(self._folder / content.id)
            self._sync_path(self._folder)

    def abandon(self, id: str) -> None:
        """Delete the pieces of an incomplete value."""
        self._draft(id).unlink(missing_ok=True)

    def stored(self, content: Content) -> Iterator[bytes]:
        """Yield all pieces of a complete value."""
        return _pieces(self._folder / content.id, content.piece_bytes)

    def read(self, content: Content, number: int) -> bytes:
        """Read one piece of a complete value."""
        (piece,) = self.read_parts(content, [(number * content.piece_bytes, content.piece_bytes)])
        return piece

    def read_parts(self, content: Content, spans: Iterable[tuple[int, int]]) -> list[bytes]:
        """Read parts of a complete value, by offset and length."""
        parts = []
        with (self._folder / content.id).open("rb") as file:
            for offset, length in spans:
                file.seek(offset)
                parts.append(file.read(length))
        return parts

    def use_spare(self, id: str) -> bool:
        """Replace the value's file with its next spare and return whether there was one."""
        while self._spares.get(id):
            with suppress(FileNotFoundError):
                self._spares[id].pop().replace(self._folder / id)
                self._sync_path(self._folder)
                return True
        return False

    def make_private(self, content: Content) -> None:
        """Delete an intact value's spares, and stop sharing its file.

        If the file is hard-linked to another citizen's, it is copied, space permitting, so that
        damage to one leaves the other intact.
        """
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
        """Serialize writes by the island's citizens on this disk, if it supports locks.

        Otherwise, they could all count on the same free space.
        """
        directory = os.open(self._folder.parent, os.O_RDONLY)
        try:
            deadline = Deadline(_LOCK_WAIT_S)
            with suppress(OSError):
                while not _try_lock(directory) and not deadline.expired:
                    time.sleep(_LOCK_POLL_S)
            yield
        finally:
            with suppress(OSError):  # closing is not enough if the process has since forked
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
