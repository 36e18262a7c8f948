"""One process has an island's directory."""

import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_ray import StorageError
from paxos_ray.embedding import ownership
from paxos_ray.embedding.ownership import Busy, Ownership, current_owner, is_wanted
from paxos_ray.retry import Deadline
from paxos_ray.storage.directory import LOCK
from paxos_ray.storage.owner import OWNER, Owner
from tests.support.soon import SOON_S, until


def test_the_error_names_the_owner_without_its_arguments(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["/srv/shop/app.py", "--password", "hunter2"])
    first = Ownership(tmp_path, Deadline(0))
    with pytest.raises(StorageError, match=rf"process {os.getpid()} \(app.py\).* one worker"):
        Ownership(tmp_path, Deadline(0))
    assert b"hunter2" not in (tmp_path / OWNER).read_bytes()
    first.release()


@pytest.mark.parametrize("deleted", ["shop", f"shop/{OWNER}", None])
def test_a_program_that_has_waited_is_the_only_owner(tmp_path, deleted):
    directory = tmp_path / "shop"
    first = Ownership(directory, Deadline(0))
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(Ownership, directory, Deadline(SOON_S))
        until(lambda: is_wanted(directory))
        if deleted is not None:
            (tmp_path / deleted).rename(tmp_path / "deleted")
        first.release()
        second = waiting.result()
    assert not is_wanted(directory)
    with pytest.raises(StorageError, match="only one process"):
        Ownership(directory, Deadline(0))
    second.release()


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize(("file_name", "function"), [(OWNER, "_lock_whole"), (LOCK, "lock_from")])
def test_a_lock_file_deleted_between_open_and_lock_is_reopened(
    tmp_path, monkeypatch, file_name, function, is_replaced
):
    path = tmp_path / file_name
    lock = getattr(ownership, function)

    def delete_and_lock(*arguments):
        monkeypatch.undo()
        path.unlink()
        if is_replaced:
            path.touch()
        lock(*arguments)

    monkeypatch.setattr(ownership, function, delete_and_lock)
    owner = Ownership(tmp_path, Deadline(SOON_S))
    assert path.exists()
    assert any(os.path.samestat(os.fstat(file), path.stat()) for file in owner._files)
    with pytest.raises(StorageError, match="only one process can"):
        Ownership(tmp_path, Deadline(0))
    owner.release()


def test_a_program_outwaits_a_visitor_and_comes_before_the_next(tmp_path):
    visitor = Ownership(tmp_path, None)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(Ownership, tmp_path, Deadline(0))
        until(lambda: is_wanted(tmp_path))
        visitor.release()
        with pytest.raises(Busy):
            Ownership(tmp_path, None)
        waiting.result().release()


def test_a_visitor_makes_no_directory(tmp_path):
    with pytest.raises(StorageError):
        Ownership(tmp_path / "shop", None)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("is_ending", [False, True])
def test_a_visitor_passes_on_how_the_last_program_exited(tmp_path, is_ending):
    first = Ownership(tmp_path, Deadline(0))
    first.note(is_ending=is_ending)
    first.release()
    Ownership(tmp_path, None).release()
    second = Ownership(tmp_path, Deadline(0))
    assert second.predecessor.is_ending == is_ending
    second.release()


@pytest.mark.parametrize("content", [b"", b"\xff\0", b"7", b'{"pid": "x"}', b'{"sessions": [3]}'])
def test_a_damaged_record_counts_as_none(tmp_path, content):
    (tmp_path / OWNER).write_bytes(content)
    (tmp_path / OWNER).chmod(0o644)
    ownership = Ownership(tmp_path, Deadline(0))
    assert ownership.predecessor == Owner()
    assert (tmp_path / OWNER).stat().st_mode & 0o777 == 0o600
    ownership.release()


def test_a_copy_of_the_directory_does_not_lead_to_its_owner(tmp_path):
    ownership = Ownership(tmp_path / "shop", Deadline(0))
    ownership.note(token="a")
    shutil.copytree(tmp_path / "shop", tmp_path / "copy")
    assert current_owner(tmp_path / "shop")[1] == ownership.address("a")
    assert current_owner(tmp_path / "copy")[1] != ownership.address("a")
    ownership.release()
