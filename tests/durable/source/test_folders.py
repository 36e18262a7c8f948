"""The folders into which processes unpack the files of deployments."""

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, repeat
from unittest import mock

import pytest

from paxos_ray import StorageError
from paxos_ray.durable.source import folders
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.system.files import lock_private_folder

FILES = SourceFiles({"shop/a.py": b"a = 1", "shop/run.sh": b"#!/bin/sh\n"})
OTHER = SourceFiles({"b.py": b""})


def unpack(parent, files=FILES):
    return unpacked(files.digest, lambda: files, parent)


def contents_of(folder):
    files = (path for path in folder.path.rglob("*") if path.is_file())
    return {str(path.relative_to(folder.path)): path.read_bytes() for path in files}


def test_a_folder_is_shared_and_goes_with_its_last_user(tmp_path):
    first = unpack(tmp_path)
    assert contents_of(first) == FILES.contents
    assert first.path.stat().st_mode & 0o777 == 0o700
    assert (first.path / "shop/run.sh").stat().st_mode & 0o100
    (first.path / "shop/__pycache__").mkdir()
    (first.path / "shop/__pycache__/a.pyc").touch()
    second = unpacked(FILES.digest, pytest.fail, tmp_path)
    del first
    unpack(tmp_path, OTHER)
    assert list(tmp_path.iterdir()) == [second.path]
    del second
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "damage",
    [
        lambda path: (path / "shop/a.py").write_text("a = 2"),
        lambda path: (path / "shop/a.py").unlink(),
        lambda path: (path / "shop/new.py").touch(),
        lambda path: (path / "link").symlink_to(path / "shop"),
        lambda path: os.mkfifo(path / "pipe"),
        lambda path: path.chmod(0o777),
    ],
)
def test_a_changed_folder_is_not_used_again(tmp_path, damage):
    first = unpack(tmp_path)
    damage(first.path)
    second = unpack(tmp_path)
    assert first.path.exists() and second.path != first.path
    assert contents_of(second) == FILES.contents


@pytest.mark.parametrize("name", ["../out", "a/../../out", "{}/out", "", "a//b", "a\0", "file/a"])
def test_a_bad_name_leaves_nothing_behind(tmp_path, name):
    with pytest.raises(StorageError):
        unpack(tmp_path, SourceFiles({"file": b"", name.format(tmp_path): b""}))
    assert not list(tmp_path.iterdir())


def test_files_that_do_not_match_the_digest_are_rejected(tmp_path):
    with pytest.raises(StorageError, match="damaged"):
        unpacked(FILES.digest, lambda: OTHER, tmp_path)


def test_many_users_come_and_go_concurrently(tmp_path):
    def is_complete(files):
        return contents_of(unpack(tmp_path, files)) == files.contents

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(is_complete, [FILES, OTHER] * 100))


KILLED = """
import os, sys
from paxos_ray.durable.source.folders import SourceFiles, unpacked

files = SourceFiles({"killed.py": b""})
folder = unpacked(files.digest, lambda: files, sys.argv[1])
if os.fork() == 0:
    del folder
    sys.exit()
os.wait()
os.kill(os.getpid(), 9)
"""


def test_a_folder_outlives_a_forked_child_and_is_swept_after_a_kill(tmp_path):
    subprocess.run([sys.executable, "-c", KILLED, tmp_path], check=False)
    assert list(tmp_path.glob("*/killed.py"))
    folder = unpack(tmp_path)
    assert list(tmp_path.iterdir()) == [folder.path]


def test_a_folder_is_made_with_its_parents_among_the_temporary_files(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "new/deep"))
    folder = unpack(None)
    assert folder.path.parent == tmp_path / "new/deep"
    assert folder.path.name.startswith(f"paxos-ray-source-{FILES.digest[:16]}-")


def test_only_unused_folders_of_sources_are_swept(tmp_path):
    used = unpack(tmp_path)
    for name in "other", "paxos-ray-source-left":
        (tmp_path / name).mkdir(mode=0o700)
    assert unpacked(FILES.digest, pytest.fail, tmp_path).path == used.path
    assert set(tmp_path.iterdir()) == {used.path, tmp_path / "other"}


@pytest.mark.parametrize(("spare", "is_reused"), [(0, True), (-1, False)])
def test_a_folder_is_only_read_up_to_the_limit(tmp_path, monkeypatch, spare, is_reused):
    monkeypatch.setattr(folders, "MAX_BYTES", sum(map(len, FILES.contents.values())) + spare)
    first = unpack(tmp_path)
    assert (unpack(tmp_path).path == first.path) is is_reused


def test_a_folder_that_cannot_be_removed_is_not_left_locked(tmp_path):
    with mock.patch.object(shutil, "rmtree"):
        path = unpack(tmp_path).path
    os.close(lock_private_folder(path, is_shared=False))


@pytest.mark.parametrize("error", [BlockingIOError, FileNotFoundError])
def test_a_new_folder_that_another_process_sweeps_is_made_again(tmp_path, monkeypatch, error):
    lock = mock.Mock(wraps=lock_private_folder, side_effect=chain([error], repeat(mock.DEFAULT)))
    monkeypatch.setattr("paxos_ray.durable.source.folders.lock_private_folder", lock)
    assert contents_of(unpack(tmp_path)) == FILES.contents


def test_a_forked_child_leaves_the_folder_to_its_parent(tmp_path):
    folder = unpack(tmp_path)
    path = folder.path
    with mock.patch.object(os, "getpid", return_value=0):
        del folder
    assert path.exists()
