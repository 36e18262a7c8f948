"""The lock of an island's directory is not deleted under an island that uses it."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from paxos_ray.storage import directory, listing
from paxos_ray.storage.directory import LOCK, claim_directory, delete_lock

HOLD = """
import pathlib, sys
from paxos_ray.storage.directory import claim_directory
claim_directory(pathlib.Path(sys.argv[1]), "other")
print(flush=True)
sys.stdin.read()
"""


def test_it_is_deleted_only_when_nobody_holds_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory, "_LOCK_TIMEOUT_S", 0.0)
    command = [sys.executable, "-c", HOLD, str(tmp_path)]
    deleters: list[Callable[[str], None]] = [delete_lock, listing.delete]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as island:
        island.stdout.readline()
        for delete in deleters:
            delete(str(tmp_path))
            with pytest.raises(OSError, match="another island with this name is running there"):
                claim_directory(tmp_path, "own")
    delete_lock(str(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_citizen_does_not_hold_a_file_that_was_just_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    try_lock_island = directory._try_lock_island

    def after_a_deletion(file: int, own: int) -> bool:
        monkeypatch.undo()
        (tmp_path / LOCK).unlink()
        return try_lock_island(file, own)

    monkeypatch.setattr(directory, "_try_lock_island", after_a_deletion)
    claim_directory(tmp_path, "own")
    assert (tmp_path / LOCK).exists()
