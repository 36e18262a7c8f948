"""A store that responds to probes while a request hangs."""

import asyncio
import errno

import pytest
from fsspec.asyn import AsyncFileSystem

from paxos_ray import StorageError
from paxos_ray.storage.locations import delete, reading, store_timeout
from paxos_ray.storage.remote import requests

pytestmark = pytest.mark.slow


class StallingS3(AsyncFileSystem):
    """Each request fails with an assertion if probes keep it alive for five timeouts."""

    protocol = "s3"
    cachable = False
    probes = 0

    async def _info(self, path):
        self.probes += 1

    async def _stall(self, *_, **__):
        while True:
            assert self.probes < 20
            await asyncio.sleep(0.01)

    _get_file = _rm_file = _stall


def download(url):
    with reading(url):
        pass


@pytest.mark.parametrize("operation", [download, lambda url: delete([url])])
def test_a_stalled_request_times_out(operation, monkeypatch):
    store = StallingS3()
    monkeypatch.setattr(requests, "resolve", lambda _: (store, "bucket/file"))
    with pytest.raises(StorageError) as raised, store_timeout(0.3):
        operation("memory://bucket/file")
    assert raised.value.errno == errno.ETIMEDOUT
