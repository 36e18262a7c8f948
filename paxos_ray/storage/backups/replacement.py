"""Delete what earlier backups left behind: replaced backups' large values, and abandoned drafts.

A backup locks the value directory before it writes or reuses a value and holds the lock until it
has deleted the unused ones. It therefore never deletes a value that a concurrent backup relies on.
"""

import errno
import fcntl
import os
import re
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Self

from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.backups.folder_lock import FolderLock
from paxos_ray.storage.backups.value_files import FILE_NAME, KEY_SUFFIX, key_file_of, value_name
from paxos_ray.storage.locations import SUFFIX, delete, names_in, store_timeout
from paxos_ray.storage.paths import is_url
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.urls import redact_url

_MAX_UNLOCKED_AGE_S = 86_400


CLEANUP_TIMEOUT_S = 2.0
"""How long a failed backup waits for the store while it cleans up."""

_LOCK_LOST = (
    "this backup stalled, and another backup to the same file took over its large values. "
    "Back up again"
)

_DRAFT_NAME = re.compile(rf"\.({FILE_NAME.pattern})\.\d+|\.paxos-ray-\d+-[0-9a-f]{{32}}")


class Replacement:
    """A context manager for one backup's use of the value directory, `folder`.

    Does nothing if `has_unique_name` is true. Methods can raise `StorageError`.
    """

    def __init__(self, folder: str, encryption: Encryption | None, has_unique_name: bool) -> None:
        self._folder = folder
        self._encryption = encryption
        self._has_unique_name = has_unique_name
        self._lock = FolderLock(folder)
        self._is_locked = False
        self._digests: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        with store_timeout(CLEANUP_TIMEOUT_S) if error_type else nullcontext():
            self._lock.release()

    def reserve(self, values: Collection[Content], report: Callable[[str], None]) -> None:
        """Lock the directory for a backup that needs these values. Safe to retry."""
        self._digests = {content.id for content in values}
        if self._has_unique_name or self._is_locked:
            return
        earlier_names: set[str] = set()
        try:
            earlier_names = self._stored_names()
            if values or earlier_names:
                self._lock.acquire(report)
                self._is_locked = True
        except StorageError as error:
            if values or error.errno == errno.ETIMEDOUT:
                raise
            # An account without permission to list the directory cannot have stored values there.
            if earlier_names or not isinstance(error.__context__, PermissionError):
                self._warn(error.why)

    def check_lock(self) -> None:
        """Raise `StorageError` if another backup may have deleted this one's values."""
        if self._is_locked and not self._lock.is_held():
            raise StorageError(self._folder, _LOCK_LOST)

    def delete_unused(self, has_lost_values: bool) -> None:
        """Delete the values that the new file does not need. Call this once it is in place."""
        if not self._is_locked:
            return
        needed = {value_name(digest, self._encryption) for digest in self._digests}
        try:
            unused = self._stored_names() - needed - {key_file_of(name) for name in needed}
            # Checked second, which proves that the listing contains no later backup's files.
            is_held = self._lock.is_held()
        except StorageError as error:
            self._warn(error.why)
            return
        if not is_held:
            raise StorageError(self._folder, _LOCK_LOST)
        if has_lost_values and (copies := set(filter(self._may_be_last_copy, unused))):
            self._warn("they may include the last copy of a value that the island has lost")
            unused -= copies
        if unused and self._may_be_shared():
            self._warn("other backups may use them through a symbolic link")
            return
        try:
            delete([self._folder + name for name in sorted(unused)])
        except StorageError as error:
            self._warn(error.why)

    def _stored_names(self) -> set[str]:
        """List the values, the naming keys and any drafts left by killed backups."""
        names = names_in(self._folder)
        if not is_url(self._folder) and os.path.isdir(self._folder):
            with suppress(FileNotFoundError):  # another backup just removed the empty directory
                names += [path.name for path in Path(self._folder).glob(".*")]
        return {name for name in names if FILE_NAME.fullmatch(name) or _DRAFT_NAME.fullmatch(name)}

    def _may_be_last_copy(self, name: str) -> bool:
        is_encrypted = key_file_of(name) is not None or name.endswith(KEY_SUFFIX)
        return is_encrypted or name in self._digests

    def _may_be_shared(self) -> bool:
        """Return whether the directory is a symlink or a sibling backup links to it."""
        if is_url(self._folder):
            return False
        folder = Path(self._folder)
        links = filter(os.path.islink, [folder, *folder.parent.glob(f"*{folder.suffix}")])
        # A link such as `latest.backup` is only another name for the same backup.
        others = (link for link in links if not os.path.islink(link.with_suffix("")))
        return os.path.realpath(folder) in map(os.path.realpath, others)

    def _warn(self, reason: str) -> None:
        log.warning(
            "large values of earlier backups may remain in %s: %s", redact_url(self._folder), reason
        )


@contextmanager
def locked_draft(draft: Path) -> Iterator[None]:
    """Mark a draft as in use, if the filesystem supports locking."""
    with ExitStack() as cleanup:
        with suppress(OSError), ExitStack() as attempt:
            lock = attempt.enter_context(_lock_of(draft).open("wb"))
            attempt.callback(_lock_of(draft).unlink, missing_ok=True)
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            cleanup.push(attempt.pop_all())
        yield


def delete_abandoned_drafts(url: str, has_generated_name: bool) -> None:
    """Delete local drafts left by killed backups with the same target as `url`.

    Delete drafts left by killed backups, which may hold data that was since erased.

    A backup locks a file next to its draft before writing, so a non-empty draft is abandoned if
    that lock is free. Earlier releases and some filesystems do not provide the lock. In those
    cases, the draft's age is used instead.
    """
    drafts: list[Path] = []
    with suppress(OSError):  # the backup itself reports an unusable directory
        drafts = _temporary_copies() if is_url(url) else _drafts_of(Path(url), has_generated_name)
    for draft in drafts:
        try:
            if _is_abandoned(draft):
                draft.unlink()
                _lock_of(draft).unlink(missing_ok=True)
                if is_url(url):
                    draft.parent.rmdir()
        except FileNotFoundError:
            pass  # its backup just finished
        except OSError as error:
            log.warning("cannot delete %s, the draft of another backup: %s", draft, error.strerror)


def _temporary_copies() -> list[Path]:
    copies = []
    for folder in Path(tempfile.gettempdir()).glob("paxos-ray-*"):
        with suppress(OSError):
            if folder.lstat().st_uid == os.geteuid() and _lock_of(folder / "backup").exists():
                copies.append(folder / "backup")
    return copies


def _drafts_of(path: Path, has_generated_name: bool) -> list[Path]:
    name = re.escape(path.name)
    if has_generated_name:
        island, _, _ = path.name.rpartition("-")
        name = rf"{re.escape(island)}-\d+T\d+Z{re.escape(SUFFIX)}"
    return [file for file in path.parent.iterdir() if re.fullmatch(rf"\.{name}\.\d+", file.name)]


def _is_abandoned(draft: Path) -> bool:
    status = draft.stat()
    is_old = time.time() - status.st_mtime > _MAX_UNLOCKED_AGE_S
    if not (status.st_size or is_old):  # its backup may be about to take the lock
        return False
    try:
        with _lock_of(draft).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except FileNotFoundError:
        if not is_old and draft.exists():
            log.warning("%s is another backup's draft. Delete it if that backup was killed", draft)
        return is_old
    return True


def _lock_of(draft: Path) -> Path:
    return Path(f"{draft}.lock")
