"""Takes an island that Python 3.11 stored to this Python, in the way that its user would.

Only the Python that ran a replicated class's calls can replay them. An island whose log still has
such calls is therefore refused until an earlier release has opened it once on that Python.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from paxos_ray import StorageError
from paxos_ray.storage.file import SUFFIX
from tests.released.installed import LIMIT_S, SERVED, unpacked

VARIABLE = "PAXOS_RAY_OLD_PYTHON"
"""Names a Python 3.11 that has the dependencies of the release `SERVED`."""

_REFUSAL = r"only Python 3\.11 can"

may_log_refusal = pytest.mark.may_log(f"this citizen cannot start: .*{_REFUSAL}")
"""Marks a test in which a citizen on Ray refuses its files."""

_STOP = """
import sys, paxos_ray
assert sys.version_info[:2] == (3, 11) and paxos_ray.__version__ == sys.argv[1]
name, storage, source, backup = sys.argv[2:]
island = paxos_ray.embed(name, storage=storage, from_backup=source or None)
if backup:
    island.backup(backup, progress=False)
island.shutdown()
"""


def has_old_code(release: Path) -> bool:
    """Whether Python 3.11 wrote the files in a release's directory."""
    return "-py" not in release.name


def stop_after_refusal(start: Callable[[], object], name: str, storage: Path) -> None:
    """Check that `start` refuses a killed island and changes none of its data. Then start and stop
    the island with the previous release on Python 3.11."""
    before = _data_in(storage / name)
    with pytest.raises(StorageError, match=_REFUSAL):
        start()
    assert _data_in(storage / name) == before
    _run(name, storage, "", "")


def back_up_after_refusal(restore: Callable[[Path], object], source: Path, folder: Path) -> Path:
    """Check that `restore` refuses an archive or a backup. Then restore it with the previous
    release on Python 3.11, and return a new backup in `folder`."""
    with pytest.raises(StorageError, match=_REFUSAL):
        restore(source)
    _run("shop", folder / "old", source, folder / "shop.backup")
    return folder / "shop.backup"


def _data_in(folder: Path) -> list[object]:
    """The format and rows of a citizen's file. Its bytes change when SQLite applies its WAL."""
    with TemporaryDirectory() as scratch:
        (path,) = shutil.copytree(folder, Path(scratch, "copy")).glob(f"*{SUFFIX}")
        with closing(sqlite3.connect(path)) as file:
            return [*file.execute("PRAGMA user_version"), *file.iterdump()]


def _run(*arguments: object) -> None:
    if not (python := os.environ.get(VARIABLE)):
        reason = f"set {VARIABLE} to a Python 3.11 with the dependencies of release {SERVED}"
        assert os.environ.get("PAXOS_RAY_HISTORY") != "must", reason
        pytest.skip(reason)
    ran = subprocess.run(
        [python, "-P", "-c", _STOP, SERVED, *map(str, arguments)],
        env=os.environ | {"PYTHONPATH": str(unpacked(SERVED))},
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
