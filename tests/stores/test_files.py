"""Reading and writing files on real servers."""

import pytest

from paxos_ray.storage.locations import delete, names_in, read_bytes, write_bytes

pytestmark = pytest.mark.slow


def test_a_file_is_written_read_and_deleted(store):
    url = f"{store.url}/file"
    write_bytes(url, b"content")
    assert (store.root / "file").read_bytes() == next(read_bytes([url])) == b"content"
    assert names_in(store.url) == ["file"]
    delete([url])
    assert names_in(store.url) == []
