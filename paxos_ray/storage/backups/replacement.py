"""Delete what earlier backups left behind: replaced backups' large values, and abandoned drafts.

A backup locks the value directory before it writes or reuses a value and holds the lock until it
has deleted the unused ones. It therefore never deletes a value that a concurrent backup relies on.
"""

import errno
import fcntl
import os
import random
import re
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Self

from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.storage.backups.value_files import FILE_NAME, KEY_SUFFIX, key_file_of, value_name
from paxos_ray.storage.locations import (
    SUFFIX,
    delete,
    names_in,
    read_bytes,
    store_timeout,
    write_bytes,
)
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

EXPIRY_S = 30.0
"""How long a waiter watches a lock without heartbeats before it deletes the lock."""

_HEARTBEAT_INTERVAL_S = 3.0
_POLL_INTERVAL_S = 1.0
_CREATE_ATTEMPTS = 3

_LOCK = ".lock"
_HEARTBEAT = ".alive"
_FILE_NAME = re.compile(rf"([0-9a-f]{{32}})(\{_LOCK}|\{_HEARTBEAT})")
_RELEASED = b"released"  # the last heartbeat, in a store that forbids deletes


class FolderLock:
    """A single-use lock on the directory that holds a backup's large values, at a path or URL.

    Stores have no common locking primitive, so each contender creates `<id>.lock` and then lists
    the directory. If two contend, at least one sees the other and backs off. The holder keeps
    rewriting `<id>.alive`. A waiter that sees no change for `EXPIRY_S` deletes both files, so a
    killed backup needs no manual cleanup and clocks do not need to agree. Heartbeats never recreate
    the lock file, so a holder that was merely suspended can tell that it lost the lock.

    `folder` must end with a slash. Methods can raise `StorageError`.
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._id: str | None = None
        self._ended_ids: set[str] = set()
        self._first_seen_at: dict[tuple[str, bytes], float] = {}  # keyed by ID and heartbeat
        self._is_released = threading.Event()
        self._heartbeats = threading.Thread(target=self._beat, name="backup lock", daemon=True)

    def acquire(self, report: Callable[[str], None]) -> None:
        """Wait for the lock while its holder is alive. Call `release` even on failure."""
        while not self._try_acquire():
            report("waiting for another backup to this file")
            time.sleep(random.SystemRandom().uniform(0, _POLL_INTERVAL_S))
        self._heartbeats.start()

    def is_held(self) -> bool:
        """Return whether the lock was acquired and has not expired."""
        return f"{self._id}{_LOCK}" in names_in(self._folder)

    def release(self) -> None:
        """Delete the lock's files. If that fails, the lock expires."""
        self._is_released.set()
        if self._heartbeats.is_alive():
            self._heartbeats.join(_HEARTBEAT_INTERVAL_S)
        if self._id is not None:
            with suppress(StorageError):
                self._remove(self._id)

    def _try_acquire(self) -> bool:
        for other_id in self._other_ids():
            self._remove_if_ended(other_id)
        if self._other_ids():
            return False
        self._id = uuid.uuid4().hex
        self._create(self._folder + self._id + _LOCK)
        if not self._other_ids():
            return True
        self._remove(self._id)
        self._id = None
        return False

    def _create(self, url: str) -> None:
        for attempts_left in reversed(range(_CREATE_ATTEMPTS)):
            try:
                write_bytes(url, b"")
                return
            except StorageError as error:  # another backup may have removed the empty directory
                if error.errno == errno.ETIMEDOUT or not attempts_left:
                    raise

    def _other_ids(self) -> set[str]:
        matches = filter(None, map(_FILE_NAME.fullmatch, names_in(self._folder)))
        return {match[1] for match in matches if match[1] != self._id} - self._ended_ids

    def _remove_if_ended(self, lock_id: str) -> None:
        try:
            (heartbeat,) = read_bytes([self._folder + lock_id + _HEARTBEAT])
        except StorageError as error:
            if error.errno == errno.ETIMEDOUT:
                raise
            heartbeat = b""  # there is none yet
        now = time.monotonic()
        if (lock_id, heartbeat) not in self._first_seen_at:
            self._first_seen_at.pop((lock_id, b""), None)  # one failed read must not expire it
            self._first_seen_at[lock_id, heartbeat] = now
        if heartbeat == _RELEASED:
            self._ended_ids.add(lock_id)
        elif now - self._first_seen_at[lock_id, heartbeat] >= EXPIRY_S:
            self._remove(lock_id)

    def _remove(self, lock_id: str) -> None:
        stem = self._folder + lock_id
        try:
            delete([stem + _LOCK, stem + _HEARTBEAT])
        except StorageError as error:
            if error.errno == errno.ETIMEDOUT:
                raise
            write_bytes(stem + _HEARTBEAT, _RELEASED)
        self._ended_ids.add(lock_id)

    def _beat(self) -> None:
        while not self._is_released.wait(_HEARTBEAT_INTERVAL_S):
            with suppress(StorageError), store_timeout(EXPIRY_S / 3):
                write_bytes(f"{self._folder}{self._id}{_HEARTBEAT}", uuid.uuid4().hex.encode())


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

    They may hold data that was since erased. A backup locks a file next to its draft before
    writing, so a non-empty draft is abandoned if that lock is free. Earlier releases and some
    filesystems do not provide the lock. In those cases, the draft's age is used instead.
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
