"""The next backup deletes a killed backup's draft, which can contain erased data."""

import os
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_ray.storage.backups.replacement import Replacement
from tests.support.forked_program import run_program

pytestmark = pytest.mark.slow

KILLED_BACKUP = """
import os, signal, sys, tempfile
import paxos_ray
from paxos_ray.storage.backups.replacement import Replacement

_, storage, target, tempfile.tempdir = sys.argv
Replacement.check_lock = lambda _: os.kill(os.getpid(), signal.SIGKILL)
paxos_ray.embed("shop", storage=storage).backup(target)
"""


@pytest.fixture
def backups(tmp_path):
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups"


@pytest.mark.parametrize("target", ["{}/shop[1].backup", "{}", "memory://{}/shop.backup"])
def test_a_killed_backups_draft_is_deleted(embed, backups, tmp_path, monkeypatch, target):
    def leftovers():
        return [path for path in backups.rglob("*") if path.is_file() and path.suffix != ".backup"]

    target = target.format(backups)
    result = run_program(KILLED_BACKUP, str(tmp_path / "killed"), target, str(backups))
    assert result.returncode == -signal.SIGKILL, result.stderr.decode()
    assert leftovers()
    island = embed()
    monkeypatch.setattr(tempfile, "tempdir", str(backups))
    island.backup(target)
    assert leftovers() == []


def test_drafts_that_may_be_in_use_and_other_files_stay(embed, backups, monkeypatch, caplog):
    def back_up_concurrently(_):
        monkeypatch.setattr(Replacement, "check_lock", lambda _: None)
        with ThreadPoolExecutor() as pool:
            pool.submit(island.backup, backups / "shop.backup").result()

    old_names = [".shop.backup.1", ".shop.backup.swp", ".notes.1"]
    for name in [*old_names, ".shop.backup.2"]:
        (backups / name).write_text("0.15 does not lock its drafts")
    for name in old_names:
        os.utime(backups / name, (0, 0))
    island = embed()
    monkeypatch.setattr(Replacement, "check_lock", back_up_concurrently)
    island.backup(backups / "shop.backup")
    assert set(os.listdir(backups)) == {*old_names[1:], ".shop.backup.2", "shop.backup"}
    assert ".shop.backup.2" in caplog.text
