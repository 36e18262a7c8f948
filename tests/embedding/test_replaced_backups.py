"""A backup that replaces another deletes the unused large values, and only those."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from paxos_ray import StorageError, ValuesMissing, verify
from paxos_ray.island.backups import large_values, writing
from paxos_ray.storage.backups import replacement
from paxos_ray.storage.locations import delete, names_in, read_bytes, write_bytes
from tests.durable.customers import Customer, marker, places_in
from tests.support.backup_files import new_key
from tests.support.clocks import time_with
from tests.support.soon import SOON_S
from tests.support.value_files import padded

pytestmark = pytest.mark.slow

KEY = new_key()
MEMORY = "fsspec.implementations.memory.MemoryFileSystem"

only_remote = pytest.mark.parametrize("url", ["memory:/"], indirect=True)
only_local = pytest.mark.parametrize("url", [""], indirect=True)


@pytest.fixture(params=["", "memory:/"], ids=["path", "url"])
def url(request, tmp_path):
    return f"{request.param}{tmp_path}/shop.backup"


@pytest.fixture
def island(embed, url):
    """An island whose only large value has changed since its backup."""
    island = embed()
    island.large_map("files").put("logo", padded(marker("old")))
    island.backup(url)
    island.large_map("files").put("logo", padded(marker("new")))
    return island


def files_of(url):
    return [f"{url}.values/{name}" for name in names_in(f"{url}.values")]


def values_of(url):
    return places_in(b"".join(read_bytes(files_of(url))))


def before_publishing(monkeypatch, action):
    """Call `action` once, when the next backup has written its values but not yet its file."""

    def save_values(*arguments):
        monkeypatch.setattr(writing, "save_values", large_values.save_values)
        lost = large_values.save_values(*arguments)
        action()
        return lost

    monkeypatch.setattr(writing, "save_values", save_values)


def forbid(*_, **__):
    raise PermissionError("Access Denied")


def test_an_erased_actors_values_are_deleted(embed, url):
    island = embed()
    customers = island.actors("customers", Customer)
    customers["ann"].order(marker("large") + "." * (5 << 20))
    island.backup(url)
    assert values_of(url) == {"large"}
    customers.erase("ann")
    island.backup(url)
    assert files_of(url) == []


def test_a_failed_backup_keeps_the_previous_values(island, url, monkeypatch):
    before_publishing(monkeypatch, forbid)
    with pytest.raises(PermissionError):
        island.backup(url)
    assert verify(url) and "old" in values_of(url)
    island.backup(url)
    assert verify(url) and values_of(url) == {"new"} and len(files_of(url)) == 1


def test_a_killed_backups_files_are_deleted(island, url, monkeypatch):
    monkeypatch.setattr(replacement, "EXPIRY_S", 0.0)
    draft = f".paxos-ray-1-{'0' * 32}" if "://" in url else f".{'0' * 40}.123"
    for name in (f"{'0' * 32}.lock", f"{'0' * 12}-{'0' * 40}", draft, "README"):
        write_bytes(f"{url}.values/{name}", b"")
    island.backup(url)
    assert verify(url) and len(files_of(url)) == 2 and f"{url}.values/README" in files_of(url)
    assert not Path(f"{url}.values", draft).exists()


@pytest.mark.parametrize("encrypt_to", [None, KEY.public], ids=["plain", "encrypted"])
def test_overlapping_backups_take_turns(island, url, monkeypatch, encrypt_to):
    back_up = partial(island.backup, url, encrypt_to=encrypt_to)
    is_waiting_or_done = threading.Event()
    monkeypatch.setattr(replacement, "time", time_with(sleep=lambda _: is_waiting_or_done.set()))
    later = []

    def overtake():
        island.large_map("files").put("logo", padded(marker("newest")))
        later.append(pool.submit(back_up))
        later[0].add_done_callback(lambda _: is_waiting_or_done.set())
        assert is_waiting_or_done.wait(SOON_S)

    before_publishing(monkeypatch, overtake)
    with ThreadPoolExecutor() as pool:
        back_up()
    report = verify(url)
    assert report and report.spans[0].last == later[0].result().position
    assert len(files_of(url)) == (2 if encrypt_to else 1)


def test_a_backup_that_lost_its_lock_keeps_the_other_backup(island, url, monkeypatch):
    def expire_lock():
        delete([file for file in files_of(url) if file.endswith(".lock")])

    before_publishing(monkeypatch, expire_lock)
    with pytest.raises(StorageError, match="another backup"):
        island.backup(url)
    assert verify(url) and "old" in values_of(url)


@only_remote
def test_a_store_that_forbids_deletes_gets_a_warning(island, url, monkeypatch, caplog):
    monkeypatch.setattr(replacement, "time", time_with(sleep=forbid))
    for method in ("rm", "rm_file"):
        monkeypatch.setattr(f"{MEMORY}.{method}", forbid)
    for _ in range(2):
        island.backup(url)
    assert verify(url) and caplog.text.count("may remain") == 2


@only_remote
def test_a_backup_without_values_needs_no_permission_to_list(embed, url, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(f"{MEMORY}.ls", forbid)
        embed().backup(url)
    assert verify(url) and "may remain" not in caplog.text


@only_local
def test_a_shared_folder_keeps_its_values(island, url, tmp_path, caplog):
    other = tmp_path / "other.backup"
    Path(f"{other}.values").symlink_to(f"{url}.values")
    for target in other, url:
        island.backup(target)
        assert verify(url) and verify(other)
        island.large_map("files").delete("logo")
    assert caplog.text.count("symbolic link") == 2


@only_local
@pytest.mark.parametrize("encrypt_to", [None, KEY.public], ids=["plain", "encrypted"])
def test_the_last_copy_of_a_lost_value_is_kept(embed, island, url, monkeypatch, encrypt_to):
    island.backup(url, encrypt_to=encrypt_to)
    monkeypatch.setattr(large_values, "fetch", lambda *_: None)
    monkeypatch.setattr(large_values, "is_lost", lambda *_: True)
    monkeypatch.setattr("paxos_ray.handles.large_map.PATIENCE_S", 0.0)
    with pytest.warns(ValuesMissing):
        island.backup(url, encrypt_to=KEY.public)
    copy = embed("copy", from_backup=url, decrypt_with=KEY.private)
    assert copy.large_map("files").get("logo") == padded(marker("new"))


@only_remote
def test_an_outage_during_the_cleanup_does_not_fail_the_backup(island, url, monkeypatch, caplog):
    def write_then_fail(*arguments, write=writing._write_with_retries):
        result = write(*arguments)
        monkeypatch.setattr(f"{MEMORY}.ls", forbid)
        return result

    monkeypatch.setattr(writing, "_write_with_retries", write_then_fail)
    island.backup(url)
    assert "may remain" in caplog.text
