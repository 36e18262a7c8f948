"""An island's directory on one node: locking, marker files and file cleanup.

Other releases run `delete_lock`, `mark_restore`, `delete_unfinished` and `sweep` as Ray tasks, so
do not rename these functions or `Citizens`.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Collection
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple

from paxos_ray.retry import Deadline
from paxos_ray.storage.file import SUFFIX, citizen_id_of, delete_files
from paxos_ray.storage.inventory import RESTORE_MARK, describe_file
from paxos_ray.storage.large_values import CITIZEN_GLOB, folders_in
from paxos_ray.storage.locations import as_folder_error, make_directory, write_bytes
from paxos_ray.storage.owner import owner_problem
from paxos_ray.system.files import sync_to_disk
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.signing import recovery_count, root_of

LOCK = ".lock"
"""The name of the file that running citizens lock."""

STORED = ".stored"
"""The name of an empty file that marks a directory as having held a citizen.

The file remains after the citizen leaves so that `embed` does not start an empty island there.
"""

FOUNDING = ".founding"
"""An empty file that becomes `STORED` at a new embedded island's first entry."""

RESTORED = ".restored"
"""The name of the file that records which backup `embed` restored."""

_IGNORE_FILE = ".gitignore"
_IGNORE_RULES = b"""\
# Written by paxos_ray, to keep an island's files out of Git and out of Ray's uploads.
/*.citizen
/*.citizen-*
/%s.values
/.founding
/.gitignore
/.lock
/.owner
/.owner.*
/.restored
/.stored
""" % CITIZEN_GLOB.encode()
"""The directory may also contain the user's files, so these match only the island's."""

_LOCK_TIMEOUT_S = 2.0  # an earlier island's citizens may still be exiting
_RETRY_DELAY_S = 0.05


def claim_directory(directory: Path, republic: str) -> None:
    """Create the directory and lock other islands out until this process exits.

    Ray's names provide such exclusion only within one cluster. Raises `StorageError`.
    """
    own_byte = 2 + int.from_bytes(blake2b(root_of(republic).encode(), digest_size=7).digest())
    deadline = Deadline(_LOCK_TIMEOUT_S)
    with as_folder_error(directory, "written"):
        while True:
            make_directory(directory)
            file = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
            if _try_lock_island(file, own_byte) and is_at(file, directory / LOCK):
                with contextlib.suppress(OSError):  # a citizen can start on a full disk
                    (directory / STORED).touch(0o600)
                return
            os.close(file)
            if deadline.expired:
                raise StorageError(
                    directory,
                    owner_problem(directory)
                    or "another island with this name is running there, on another Ray cluster: "
                    "shut it down, or use another directory",
                )
            time.sleep(_RETRY_DELAY_S)


def _try_lock_island(file: int, own_byte: int) -> bool:
    """Take a shared lock on `own_byte` unless a process has locked another byte.

    Byte 0 is locked during the attempt so that exactly one of two competing islands succeeds.
    """
    fcntl.lockf(file, fcntl.LOCK_EX, 1, 0)
    try:
        for length, start in ((own_byte - 1, 1), (0, own_byte + 1)):  # length 0 means to EOF
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, length, start)
            fcntl.lockf(file, fcntl.LOCK_UN, length, start)
        fcntl.lockf(file, fcntl.LOCK_SH, 1, own_byte)
    except BlockingIOError, PermissionError:
        return False
    finally:
        fcntl.lockf(file, fcntl.LOCK_UN, 1, 0)
    return True


def is_at(file: int, path: Path) -> bool:
    """Return whether `path` still refers to this open file."""
    try:
        return os.path.samestat(os.fstat(file), path.stat())
    except FileNotFoundError:
        return False


def delete_lock(directory: str) -> None:
    """Delete the lock file, `STORED` and the `.gitignore` unless a citizen holds the lock.

    Deleting a held lock would leave that citizen's island unprotected.
    """
    path, deadline = Path(directory, LOCK), Deadline(_LOCK_TIMEOUT_S)
    with contextlib.suppress(OSError), path.open("r+b") as file:
        while True:
            with contextlib.suppress(BlockingIOError, PermissionError):
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if deadline.expired:
                return
            time.sleep(_RETRY_DELAY_S)
        if is_at(file.fileno(), path):
            Path(directory, STORED).unlink(missing_ok=True)
            delete_ignore_file(Path(directory))
            path.unlink()


def write_ignore_file(directory: Path, sync: bool) -> None:
    """Create a `.gitignore` unless one exists. Errors are ignored, so that a citizen can start.

    Without it, Ray would upload the files with a `working_dir`, beyond the reach of any erasure.
    """
    path = directory / _IGNORE_FILE
    with contextlib.suppress(OSError):
        path.touch(exist_ok=False)
        try:
            path.write_bytes(_IGNORE_RULES)
            if sync:
                sync_to_disk(path)
        except OSError:
            path.unlink()


def delete_ignore_file(directory: Path) -> None:
    """Delete the `.gitignore` unless the user wrote or edited it."""
    path = directory / _IGNORE_FILE
    with contextlib.suppress(OSError):
        if path.read_bytes() == _IGNORE_RULES:
            path.unlink()


def mark_restore(directory: str, unfinished: bool) -> None:
    """Create or remove a directory's unfinished-restore marker.

    Raises `StorageError`.
    """
    mark = Path(directory, RESTORE_MARK)
    if unfinished:
        write_bytes(str(mark), b"")
    else:
        mark.unlink(missing_ok=True)


def delete_unfinished(paths: Collection[str]) -> None:
    """Delete an unfinished restore's files, except for its marker."""
    for path in map(Path, paths):
        if path.name != RESTORE_MARK:
            delete_files(path)


class Citizens(NamedTuple):
    """The members of an island that has reached its target size.

    Attributes:
        republic: The cluster ID.
        government: The government number.
        present: The IDs of the current citizens.
        former: The IDs of known former citizens.
    """

    republic: str
    government: int
    present: Collection[str]
    former: Collection[str]


def sweep(directory: str, citizens: Citizens, values: bool) -> None:
    """Delete the files of citizens that have left the island.

    With `values`, also delete their large-value directories.
    """
    mark_restore(directory, unfinished=False)
    entries = (*Path(directory).glob(f"{CITIZEN_GLOB}{SUFFIX}*"), *folders_in(Path(directory)))
    for path in {entry.with_name(entry.name.partition(".")[0] + SUFFIX) for entry in entries}:
        if citizen_id_of(str(path)) not in citizens.present:
            if not path.exists() or _has_left(path, citizens):
                with contextlib.suppress(OSError):
                    delete_files(path, values)


def _has_left(path: Path, citizens: Citizens) -> bool:
    """Return whether a file is unused, this island's, and no newer than `citizens`."""
    file = describe_file(path)
    if file.problem is not None:
        return not file.used and (file.unfinished or citizen_id_of(file.path) in citizens.former)
    newest = recovery_count(citizens.republic), citizens.government
    same_island = root_of(file.republic) == root_of(citizens.republic)
    return same_island and (recovery_count(file.republic), file.top.government) <= newest
