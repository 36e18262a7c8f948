"""Delete drafts left by killed backups, which may hold data that was since erased.

A backup locks a file next to its draft before writing, so a non-empty draft is abandoned if that
lock is free. Earlier releases and some filesystems do not provide the lock. In those cases, the
draft's age is used instead.
"""

import fcntl
import logging
import os
import re
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from paxos_ray.storage.locations import SUFFIX
from paxos_ray.storage.paths import is_url

log = logging.getLogger("paxos_ray")

_MAX_UNLOCKED_AGE_S = 86_400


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
    """Delete local drafts left by killed backups with the same target as `url`."""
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
