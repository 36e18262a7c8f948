"""An island's folder on a node: large values, events, unfinished restores, and errors."""

import errno
import fcntl
import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from paxos_ray.storage import directory, event_file, large_values, listing, locations
from paxos_ray.storage.directory import (
    LOCK,
    Citizens,
    claim_directory,
    delete_unfinished,
    mark_restore,
    sweep,
)
from paxos_ray.storage.event_file import EventFile
from paxos_ray.storage.file import USED
from paxos_ray.storage.inventory import (
    StoredCitizen,
    inspect_directory,
    is_unfinished,
    plan_restart,
)
from paxos_ray.storage.large_values import ValueFiles, is_intact
from paxos_ray.storage.listing import browse, fault
from paxos_ray.storage.locations import names_in, source_of, write_bytes, writing
from paxos_ray.storage.paths import is_same, local_path
from paxos_ray.storage.remote import requests
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.events import event_now
from paxos_ray.wire.large_values import Content, digest_of
from tests.support.files import open_files, store

PIECES = b"first", b"other", b"end"
VALUE = Content(digest_of(PIECES), 13, piece_bytes=5)


def values_of(folder, id):
    return folder / f"{id}-0123456789ab.values"


def with_value(folder, sync=False):
    values = ValueFiles(folder, sync)
    for number in (2, 0, 1):
        values.write(VALUE, number, PIECES[number])
    assert values.version(VALUE.id) is None
    values.complete(VALUE)
    return values


@pytest.mark.parametrize("sync", [False, True])
def test_a_value_is_synced_before_and_after_it_gets_its_name(tmp_path, monkeypatch, sync):
    synced = []
    monkeypatch.setattr(large_values, "sync_to_disk", lambda path: synced.append(path.suffix))
    values = with_value(values_of(tmp_path, "a"), sync)
    assert tuple(values.read(VALUE, number) for number in range(3)) == PIECES
    assert (values_of(tmp_path, "a") / VALUE.id).stat().st_mode & 0o777 == 0o600
    assert ValueFiles(values_of(tmp_path, "b"), sync).use_spare(VALUE.id)
    assert synced == [".part", ".values", ".values", ".values"] * sync
    assert not open_files(tmp_path)


def test_a_spare_becomes_a_copy_of_its_own(tmp_path):
    with_value(values_of(tmp_path, "a"))
    with_value(values_of(tmp_path, "b")).make_private(VALUE)
    values = ValueFiles(values_of(tmp_path, "c"), False)
    assert values.ids() == [VALUE.id] and values.use_spare(VALUE.id)
    values.make_private(VALUE)
    assert [path.stat().st_nlink for path in tmp_path.glob("*/*")] == [1, 1, 1]
    version = values.version(VALUE.id)
    spares = ValueFiles(values_of(tmp_path, "d"), False)
    values.make_private(VALUE)
    assert values.version(VALUE.id) == version and not values.use_spare(VALUE.id)
    spares.write(VALUE, 0, PIECES[0])
    spares.delete(VALUE.id)
    assert not os.listdir(values_of(tmp_path, "d"))
    assert [is_intact(VALUE.id, values_of(tmp_path, id) / VALUE.id) for id in "cd"] == [1, 0]


def test_a_piece_needs_space_for_the_rest_of_its_value(tmp_path, monkeypatch):
    values = ValueFiles(values_of(tmp_path, "a"), False)
    rooms = iter((12, 13, 7, 8))
    monkeypatch.setattr(large_values, "usable_bytes", lambda _: next(rooms))
    for number in (0, 1):
        with pytest.raises(StorageError, match="the disk is full"):
            values.write(VALUE, number, PIECES[number])
        values.write(VALUE, number, PIECES[number])
    assert values.ids() == []
    with pytest.raises(StorageError, match="cannot be written: No such file"):
        ValueFiles(values_of(tmp_path, "a"), False).complete(VALUE)


def test_a_writer_of_values_waits_for_another(tmp_path, monkeypatch):
    def release(_):
        waits.append(os.listdir(tmp_path))
        os.close(other)

    waits = []
    other = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(other, fcntl.LOCK_EX)
    monkeypatch.setattr(large_values, "time", SimpleNamespace(sleep=release))
    monkeypatch.setattr(large_values, "_LOCK_WAIT_S", 600)
    with_value(values_of(tmp_path, "a"))
    assert waits == [[]]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_long_event_file_is_rewritten(tmp_path, monkeypatch, restarts):
    monkeypatch.setattr(event_file, "MAX_LINES", 3)
    citizen = tmp_path / "a.citizen"
    citizen.touch()
    events = [event_now("backup", "info", "A backup.")]
    file = EventFile(citizen)
    for expected in (1, 2, 3, 1, 2):
        file.add(events, events)
        reader = EventFile(citizen)
        assert reader.read() == events * expected
        file = reader if restarts else file


def test_events_that_cannot_be_shown_are_left_out(tmp_path):
    citizen = tmp_path / "a.citizen"
    citizen.touch()
    event = event_now("backup", "info", "A backup.")
    faults = {"time": -0.5}, {"time": 2.0**37}, {"pause_s": -0.5}, {"severity": "x"}, {"text": 1}
    events = [*(replace(event, **fault) for fault in faults), event]
    EventFile(citizen).add(events, events)
    assert EventFile(citizen).read() == [event]


def test_an_unfinished_restore_is_no_island_and_no_empty_folder(tmp_path):
    def found():
        return inspect_directory(folder, create=True).citizens

    folder = str(tmp_path / "shop")
    assert found() == () and os.listdir(folder) == []
    mark_restore(folder, unfinished=True)
    for name in ("a-1.citizen", "z-1.citizen"):
        Path(folder, name).write_text("half a file")
    for count in (3, 1):
        assert len(found()) == count
        with pytest.raises(StorageError, match="Run `restore` again"):
            plan_restart("shop", found())
        delete_unfinished([file.path for file in found()])
    assert not is_unfinished([*found(), StoredCitizen("b-1.citizen", 0, problem=USED, used=True)])
    store(tmp_path, "shop", "a")
    assert not is_unfinished(found())
    sweep(folder, Citizens("r", 3, "a", ()), values=True)
    assert [(file.id, file.used, file.unfinished) for file in found()] == [("a", False, False)]


def test_a_folder_that_cannot_be_used_is_named(tmp_path):
    (tmp_path / "file").touch()
    blocked = tmp_path / "file" / "shop"
    (tmp_path / "folder.citizen").mkdir()
    too_long = str(tmp_path / ("x" * 300))
    for use, problem in (
        (lambda: claim_directory(blocked, "r"), "written: Not a directory"),
        (lambda: inspect_directory(str(blocked), create=True), "written: Not a directory"),
        (lambda: listing.delete(str(tmp_path)), "deleted: Is a directory"),
    ):
        with pytest.raises(StorageError, match=f"it cannot be {problem}$"):
            use()
    assert fault(str(blocked)) == "there is no such file"
    with pytest.raises(StorageError, match=r"cannot be used: File name too long$"):
        source_of(too_long)


def test_an_error_of_the_source_is_not_blamed_on_the_disk(tmp_path):
    with pytest.raises(ConnectionResetError), writing(str(tmp_path / "backup")):
        raise OSError(errno.ECONNRESET, "the donor has gone")
    assert os.listdir(tmp_path) == []
    write_bytes(str(tmp_path / "backup"), b"")
    assert (tmp_path / "backup").stat().st_mode & 0o777 == 0o600


def test_a_url_is_the_same_with_a_trailing_slash():
    assert is_same("s3://a/b", "s3://a/b/") and source_of("s3://a/b/") == "s3://a/b"
    assert not any(is_same("s3://a/b", other) for other in ("s3://a/a", "s3://a/c", "s3:/a/b"))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_only_citizens_of_one_island_share_its_folder(tmp_path, monkeypatch):
    def is_claimed_by_another_process(republic):
        if not (child := os.fork()):
            try:
                claim_directory(tmp_path / "shop", republic)
                os._exit(0)
            finally:
                os._exit(1)
        return not os.waitpid(child, 0)[1]

    monkeypatch.setattr(directory, "_LOCK_TIMEOUT_S", 0.0)
    claim_directory(tmp_path / "shop", "own")
    assert list(filter(is_claimed_by_another_process, ["own", *"abcde"])) == ["own"]
    assert (tmp_path / "shop" / LOCK).stat().st_mode & 0o777 == 0o600


def test_many_files_at_a_server_are_deleted_with_two_requests(monkeypatch):
    server = mock.Mock(protocol="memory")
    monkeypatch.setattr(requests, "resolve", lambda url: (server, url[-1]))
    monkeypatch.setattr(requests, "_idle_workers", [])  # a worker remembers its filesystems
    locations.delete([f"memory://{name}" for name in "abc"])
    assert server.mock_calls == [mock.call.rm(["b", "c"]), mock.call.rm_file("a")]
    server.reset_mock()
    locations.delete([f"memory://{name}" for name in "ab*"])
    assert server.mock_calls == [mock.call.rm_file(name) for name in "ab*"]


def test_a_folder_that_cannot_be_listed_is_named(tmp_path):
    def refuse(_):
        raise OSError(errno.EIO, "the disk fails")

    with mock.patch.object(listing, "citizen_paths", refuse):
        store(tmp_path, "shop", "a")
        with pytest.raises(StorageError, match=r"cannot be read: the disk fails$"):
            browse(str(tmp_path), None, running=["shop"])


def test_a_folder_whose_name_starts_with_a_tilde_is_not_a_home_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "~no user").mkdir()
    assert local_path("~no user/shop") == tmp_path / "~no user" / "shop"


def test_a_server_may_list_a_folder_among_its_own_files(monkeypatch):
    server = mock.Mock(protocol="memory")
    server.ls.return_value = ["bucket/shop/", "bucket/shop/b/", "bucket/shop/a"]
    monkeypatch.setattr(requests, "resolve", lambda _: (server, "bucket/shop"))
    monkeypatch.setattr(requests, "_idle_workers", [])  # a worker remembers its filesystems
    assert names_in("memory://bucket/shop") == ["a", "b"]
