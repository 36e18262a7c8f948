"""Reading and writing files on real servers."""

import errno
import json
import os
import time
import tracemalloc
from itertools import cycle

import pytest

from paxos_ray import StorageError
from paxos_ray.storage.locations import (
    check_parent,
    delete,
    names_in,
    read_bytes,
    read_end,
    reading,
    reject_folder,
    store_timeout,
    write_bytes,
    writing,
)
from paxos_ray.storage.remote import files
from tests.support.soon import until

pytestmark = pytest.mark.slow

with_directories = pytest.mark.parametrize("store", ["sftp", "webdav"], indirect=True)


def upload(url, content=b"content"):
    with writing(url) as path:
        path.write_bytes(content)


def download(url):
    with reading(url) as path:
        return path.read_bytes()


def test_whatever_is_written_can_be_read_and_deleted(store):
    for name in ["a1", "a[1]", "a*", "a b", "é+&=;", "a%2Fb", "a%", "a?b", "a#b"]:
        folder = f"{store.url}/{name}"
        urls = [f"{folder}/{number}" for number in "123"]
        try:
            upload(f"{folder}.backup", name.encode())
        except StorageError:
            assert store.protocol != "s3" and set(name) & set("%?#")
            continue
        assert download(f"{folder}.backup") == name.encode()
        assert names_in(f"{folder}.backup") == []
        for url in urls:
            write_bytes(url, url.encode())
        assert names_in(folder) == ["1", "2", "3"]
        assert [content.decode() for content in read_bytes(urls)] == urls
        if name != "a1":
            delete(urls)
            assert names_in(folder) == []
    assert len(os.listdir(store.root / "a1")) == 3, "no pattern has matched it"


def test_the_end_of_a_file_is_read(s3, tmp_path):
    for url in (f"{s3.url}/file", f"{tmp_path}/file"):
        for content in (b"", b"ab", b"abcdef"):
            write_bytes(url, content)
            assert read_end(url, 3) == content[-3:]


def test_every_operation_on_a_hung_store_times_out(store):
    url = f"{store.url}/file"
    upload(url)
    store.hang()
    for operation in (
        *(upload, download, names_in, check_parent),
        lambda url: write_bytes(url, b""),
        lambda url: list(read_bytes([url])),
        lambda url: delete([url] * 3),
    ):
        with pytest.raises(StorageError) as raised, store_timeout(0.2):
            operation(url)
        assert raised.value.errno == errno.ETIMEDOUT
    store.resume()


def test_an_unreachable_store_is_not_empty(store):
    names_in(store.url)
    store.stop()
    for operation in (names_in, check_parent):
        with pytest.raises(StorageError) as raised, store_timeout(2):
            operation(f"{store.url}/shop")
        assert "does not exist" not in str(raised.value)


def test_a_slow_upload_outlasts_the_timeout(store):
    names_in(store.url)
    store.throttle(3 << 20)
    with store_timeout(8):
        upload(f"{store.url}/file", bytes(30 << 20))
    assert (store.root / "file").stat().st_size == 30 << 20


@pytest.mark.parametrize("store", ["sftp"], indirect=True)
def test_downloads_around_the_part_size_are_complete(store, monkeypatch):
    part = 1 << 20
    monkeypatch.setattr(files, "_PART_BYTES", part)
    for size in 0, 1, part - 1, part, part + 1, 3 * part + 12_345:
        content = os.urandom(size)
        upload(f"{store.url}/{size}", content)
        with reading(f"{store.url}/{size}") as path:
            assert path.read_bytes() == content


@pytest.mark.parametrize("store", ["sftp"], indirect=True)
def test_a_download_uses_bounded_memory_when_paramiko_abandons_its_prefetch(store, monkeypatch):
    content = os.urandom(16 << 20)
    upload(f"{store.url}/file", content)
    monkeypatch.setattr(files, "_PART_BYTES", 1 << 20)
    # paramiko does this whenever the reader catches up with the thread that sends the requests.
    monkeypatch.setattr("paramiko.SFTPFile._read_prefetch", lambda *_: None)
    tracemalloc.start()
    try:
        with reading(f"{store.url}/file") as path:
            _, peak = tracemalloc.get_traced_memory()
            assert path.read_bytes() == content
    finally:
        tracemalloc.stop()
    assert peak < len(content) / 2


@pytest.mark.parametrize("store", ["webdav"], indirect=True)
def test_an_aborted_listing_is_repeated_and_never_trusted(store, monkeypatch):
    from webdav4.multistatus import MultiStatusResponse

    upload(f"{store.url}/folder/file")
    aborts = cycle([True, True, True, False])

    def parse(response):  # rclone appends this if a file disappears during the listing
        return MultiStatusResponse(response.text + "Internal Server Error" * next(aborts))

    monkeypatch.setattr("webdav4.client.parse_multistatus_response", parse)
    assert names_in(f"{store.url}/folder") == ["file"]
    check_parent(f"{store.url}/folder/other")
    aborts = cycle([True])
    with pytest.raises(StorageError, match="junk after document element"):
        names_in(f"{store.url}/folder")


@with_directories
def test_an_upload_that_timed_out_does_not_replace_the_file_later(store):
    upload(f"{store.url}/file", b"previous")
    store.hang(after_bytes=1 << 20)
    with pytest.raises(StorageError), store_timeout(2):
        upload(f"{store.url}/file", bytes(2 << 20))
    store.resume()
    until(lambda: os.listdir(store.root) == ["file"])
    assert (store.root / "file").read_bytes()[:20] == b"previous"


@with_directories
def test_a_directory_is_never_replaced(store):
    upload(f"{store.url}/backups/monday")
    with pytest.raises(StorageError, match="End the URL with a slash"):
        upload(f"{store.url}/backups")
    assert os.listdir(store.root / "backups") == ["monday"]


@with_directories
def test_old_drafts_are_deleted(store):
    old, recent = (f".paxos-ray-{int(time.time()) - age_s}-{'0' * 32}" for age_s in (90_000, 600))
    for name in (old, recent, ".profile"):
        (store.root / name).touch()
    upload(f"{store.url}/file")
    assert set(os.listdir(store.root)) == {recent, ".profile", "file"}


@pytest.mark.parametrize("store", ["sftp"], indirect=True)
def test_a_server_that_cannot_rename_still_gets_the_file(store, monkeypatch):
    def reject(*_):
        raise OSError("Operation unsupported")

    monkeypatch.setattr("paramiko.SFTPClient.posix_rename", reject)
    upload(f"{store.url}/file")
    assert [path.read_bytes() for path in store.root.iterdir()] == [b"content"]


@pytest.mark.parametrize("store", ["sftp"], indirect=True)
def test_a_server_that_rejects_drafts_still_gets_the_file(store, monkeypatch):
    from paramiko import SFTPClient

    def put_unless_hidden(client, file, path, *args, put=SFTPClient.putfo):
        if "/." in path:
            raise PermissionError(path)
        put(client, file, path, *args)

    monkeypatch.setattr(SFTPClient, "putfo", put_unless_hidden)
    upload(f"{store.url}/file")
    assert [path.read_bytes() for path in store.root.iterdir()] == [b"content"]


@pytest.mark.parametrize("store", ["webdav"], indirect=True)
def test_a_folder_is_read_over_plain_http(store):
    upload(f"{store.url}/folder/file")
    folder = json.loads(store.environment["FSSPEC_WEBDAV"])["base_url"] + "/bucket/folder/"
    assert "file" in names_in(folder)
    assert download(folder + "file") == next(read_bytes([folder + "file"])) == b"content"


def test_a_folder_is_not_mistaken_for_a_backup(store):
    upload(f"{store.url}/nightly/monday")
    reject_folder(f"{store.url}/nightly/monday")
    with pytest.raises(StorageError, match="pass the path of its file"):
        reject_folder(f"{store.url}/nightly")
