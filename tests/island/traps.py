"""Lets a citizen kill itself at an exact point of its work on the state file.

A trap is a file. The first citizen that comes to its point renames it, which proves the hit, and
ends by `SIGKILL`. `patch_workers` builds the points into the package.
"""

import logging
import os
import re
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from paxos_ray.citizen.pending_checkpoint import PendingCheckpoint
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.citizen.snapshots.installer import SnapshotInstaller
from paxos_ray.citizen.snapshots.transfer import SnapshotTransfer
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.storage import (
    disk,
    page_copy,
    page_source,
    state_copy,
    state_file,
    state_transaction,
)
from tests.support.soon import until

FOLDER = "TRAPS_FOLDER"
"""The environment variable that names the folder of the traps."""

_WRITING = "after the head", "amid the rows", "before the adoption"
POINTS = {
    "conversion": _WRITING,
    "checkpoint": _WRITING,
    "receiver": (*_WRITING, "between parts", "after the index", "after the check"),
    "donor": ("between parts",),
}
"""The points of each kind of work."""

_RECURRING = "amid the rows", "between parts"
_CHANCE = 0.3  # of a hit at a recurring point, so that it is not always the first time
_SMALL_BYTES = 16 << 10

_thread = threading.local()


class Trap:
    """A trap that is set."""

    def __init__(self, work: str, point: str) -> None:
        self.name = f"{work}, {point}"
        self._path = Path(os.environ[FOLDER], self.name)
        self._path.touch()

    def await_hit(self) -> None:
        """Wait until a citizen has killed itself here."""
        until(lambda: not self._path.exists(), lambda: f"no citizen came to {self.name!r}")

    def remove(self) -> bool:
        """Remove the trap. Returns whether it was hit before."""
        try:
            self._path.unlink()
        except FileNotFoundError:
            return True
        return False


def logged_errors() -> list[str]:
    """The critical messages of all workers. A citizen logs one if it ends by itself, or cannot
    start."""
    path = Path(os.environ[FOLDER], "errors")
    return path.read_text().splitlines() if path.exists() else []


def patch_workers() -> None:
    """Add the points. Also let a small state take many checkpoints, transactions and parts."""
    for module, name in [
        (disk, "MIN_LOG_BYTES"),
        (state_copy, "PART_BYTES"),
        (state_file, "READ_BYTES"),
        (state_transaction, "FIRST_COMMIT_BYTES"),
    ]:
        patch.object(module, name, _SMALL_BYTES).start()
    patch.object(page_source, "PAGES_PER_PART", _SMALL_BYTES // page_source.PAGE_BYTES).start()
    # Half of the donors send rows instead of pages.
    patch.object(page_copy, "MIN_USED_SHARE", Random().choice([0, 2])).start()
    errors = logging.FileHandler(Path(os.environ[FOLDER], "errors"), delay=True)
    errors.setLevel(logging.CRITICAL)
    errors.addFilter(lambda record: not _is_of_removed_citizen(record.getMessage()))
    logging.getLogger("paxos_ray").addHandler(errors)

    def kind_of_checkpoint(pending, *_):
        return "checkpoint" if pending._replica.is_in_file else "conversion"

    _log_failed_start("__init__")
    _log_failed_start("resume")
    _add_work(PendingCheckpoint, "_write_with_rows", kind_of_checkpoint)
    _add_work(SnapshotInstaller, "_install", lambda *_: "receiver")
    _add_work(SnapshotTransfer, "next_part", lambda *_: "donor")
    _add_work(SnapshotTransfer, "read_pages", lambda *_: "donor")
    _add_point(disk.Disk, "add_label", "after the head")
    _add_point(state_file.SqliteTransaction, "put_numbered", "amid the rows")
    _add_point(state_file.SqliteTransaction, "build_index", "after the index")
    _add_point(OwnStateFile, "write", "before the adoption")
    _add_point(OwnStateFile, "set_label", "before the adoption")
    _add_point(OwnStateFile, "write_part", "between parts")
    _add_point(OwnStateFile, "read_part", "between parts")
    _add_point(OwnStateFile, "read_pages", "between parts")
    _add_point(page_copy.PageDraft, "write", "between parts")
    _add_point(state_file.SqliteTransaction, "become_copy", "after the check")


def _is_of_removed_citizen(message: str) -> bool:
    """Its files are deleted before its process ends."""
    return any(not Path(path).exists() for path in re.findall(r"/\S+\.citizen", message))


def _log_failed_start(name: str) -> None:
    """The island would hide a citizen that cannot start from its files, by replacing it."""
    method = getattr(Persistence, name)

    def starting(*args: Any) -> None:
        try:
            method(*args)
        except BaseException as error:
            logging.getLogger("paxos_ray").critical("a start has failed: %s", error, exc_info=True)
            raise

    setattr(Persistence, name, starting)


def _add_work(owner: type, name: str, kind_of: Callable[..., str]) -> None:
    method = getattr(owner, name)

    def working(*args: Any, **kwargs: Any) -> Any:
        _thread.work = kind_of(*args)
        try:
            return method(*args, **kwargs)
        finally:
            _thread.work = None

    setattr(owner, name, working)


def _add_point(owner: type, name: str, point: str) -> None:
    method = getattr(owner, name)

    def trapped(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        work = getattr(_thread, "work", None)
        if work and (point not in _RECURRING or Random().random() < _CHANCE):
            folder = Path(os.environ[FOLDER])
            with suppress(FileNotFoundError):
                (folder / f"{work}, {point}").rename(folder / "hit")
                os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(owner, name, trapped)
