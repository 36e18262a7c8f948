"""Backups and archives of an embedded island on real servers."""

import os
import subprocess
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray import StorageError
from paxos_ray.storage.locations import reading, writing
from tests.support.soon import until
from tests.support.value_files import padded

pytestmark = pytest.mark.slow

UPLOAD = """
import sys
from paxos_ray.storage.locations import writing

with writing(sys.argv[1]) as path:
    path.write_bytes(bytes(40 << 20))
"""


@pytest.fixture
def island(tmp_path):
    island = paxos_ray.embed("shop", storage=tmp_path / "live")
    island.counter("sold").increment(5)
    yield island
    island.shutdown()


@pytest.fixture
def restore(tmp_path):
    copies = []

    def restore(url):
        copies.append(paxos_ray.embed("copy", storage=tmp_path / "copy", from_backup=url))
        return copies[-1]

    yield restore
    for copy in copies:
        copy.shutdown()


@pytest.mark.parametrize("target", ["shop.backup", "new/a[1]/"])
def test_a_backup_is_restored_with_its_large_values(store, island, restore, target):
    value = os.urandom(2 << 20)
    island.large_map("models").put("a", value)
    copy = restore(island.backup(f"{store.url}/{target}").url)
    assert copy.counter("sold").value() == 5 and copy.large_map("models").get("a") == value


def test_overlapping_backups_leave_only_the_current_values(store, island):
    url = f"{store.url}/shop.backup"
    island.large_map("models").put("a", padded("old"))
    island.backup(url)
    island.large_map("models").put("a", padded("new"))
    with ThreadPoolExecutor() as pool:
        list(pool.map(island.backup, [url] * 3))
    assert paxos_ray.verify(url) and len(os.listdir(store.root / "shop.backup.values")) == 1


def test_the_url_of_an_archive_is_not_a_pattern(s3, tmp_path, restore):
    island = paxos_ray.embed("shop", storage=tmp_path / "live", archive=f"{s3.url}/a[1]")
    island.counter("sold").increment(5)
    island.shutdown()
    assert restore(f"{s3.url}/a[1]").counter("sold").value() == 5


# An object store replaces a file atomically by itself.
@pytest.mark.parametrize("store", ["sftp", "webdav"], indirect=True)
def test_a_killed_upload_leaves_the_previous_backup(store):
    (store.root / "shop.backup").write_bytes(b"previous")
    store.hang(after_bytes=10 << 20)
    with subprocess.Popen([sys.executable, "-c", UPLOAD, f"{store.url}/shop.backup"]) as uploader:
        try:
            until(lambda: store.is_stalling)
        finally:
            uploader.kill()
    store.stop()
    assert (store.root / "shop.backup").read_bytes()[:20] == b"previous"


def test_a_dead_connection_is_reopened(store, island, restore):
    url = f"{store.url}/shop.backup"
    island.backup(url)
    store.stop()
    store.resume()
    island.counter("sold").increment()
    island.backup(url)
    assert os.listdir(store.root) == ["shop.backup"]
    assert restore(url).counter("sold").value() == 6


def test_a_backup_to_a_hung_store_times_out(store, island):
    url = f"{store.url}/shop.backup"
    island.backup(url)
    store.hang()
    with pytest.raises(StorageError, match="did not respond within 2 s"):
        island.backup(url, timeout_s=2)
    store.resume()
    island.backup(url)


def test_concurrent_backups_create_separate_files(store, island):
    with ThreadPoolExecutor() as pool:
        list(pool.map(island.backup, [f"{store.url}/new/"] * 3))
    assert len(os.listdir(store.root / "new")) == 3


def test_a_misspelled_bucket_is_not_an_empty_archive(store):
    assert paxos_ray.archived(store.url) == paxos_ray.archived(f"{store.url}/shop") == ()
    with pytest.raises(StorageError, match=r"'/?buckett' does not exist"):
        paxos_ray.archived(f"{store.url}t/shop")


def test_transfers_use_bounded_memory(store):
    url, size = f"{store.url}/state", 150 << 20
    paxos_ray.archived(store.url)  # imports the client
    tracemalloc.start()
    try:
        with writing(url) as path, path.open("wb") as file:
            file.truncate(size)
        with reading(url) as path:
            assert path.stat().st_size == size
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        (store.root / "state").unlink(missing_ok=True)
    assert peak < 100 << 20
