"""Archives in Azure and Google Cloud, with credentials for objects only."""

import tracemalloc

import pytest

import paxos_ray
from paxos_ray import StorageError
from paxos_ray.storage.locations import reading, write_bytes, writing
from tests.stores.emulators import running_azure, running_google

pytestmark = [
    pytest.mark.slow,
    # adlfs warns when it lists the root of an empty container with a SAS token.
    pytest.mark.filterwarnings("ignore:Failed to fetch container properties"),
    # aiohttp warns about the size of Azure's blocks.
    pytest.mark.filterwarnings("ignore:Sending a large body"),
]

EMULATORS = {"azure": running_azure, "google": running_google}


@pytest.fixture(params=EMULATORS)
def cloud(request, tmp_path_factory, monkeypatch):
    with EMULATORS[request.param](tmp_path_factory.mktemp("store"), monkeypatch) as url:
        yield url


@pytest.mark.parametrize("path", ["", "/archives/shop"])
def test_auto_restore_starts_in_an_empty_bucket(cloud, tmp_path, path):
    url = cloud + path
    assert paxos_ray.archived(url) == ()
    for starts, disk in enumerate(["first", "first", "second"], 1):
        island = paxos_ray.embed("shop", storage=tmp_path / disk, archive=url, auto_restore=True)
        try:
            assert island.counter("starts").increment() == starts
        finally:
            island.shutdown()
        write_bytes(f"{url}/2026_01_notes.txt", b"not a directory")
    assert paxos_ray.verify(url).is_intact


@pytest.mark.parametrize("cloud", ["azure"], indirect=True)
def test_a_container_that_the_token_does_not_cover_is_not_an_empty_archive(cloud):
    with pytest.raises(StorageError):
        paxos_ray.archived(f"{cloud}t/shop")


@pytest.mark.parametrize("name", EMULATORS)
def test_a_missing_bucket_is_named(name, tmp_path, monkeypatch):
    with (
        EMULATORS[name](tmp_path, monkeypatch, has_bucket=False) as url,
        pytest.raises(StorageError, match="'bucket' does not exist"),
    ):
        paxos_ray.archived(f"{url}/shop")


@pytest.mark.parametrize("cloud", ["azure"], indirect=True)
def test_transfers_use_bounded_memory(cloud):
    url = f"{cloud}/state"
    size = 200 << 20
    write_bytes(url, b"")  # imports the client
    tracemalloc.start()
    try:
        with writing(url) as path, path.open("wb") as file:
            file.truncate(size)
        with reading(url) as path:
            assert path.stat().st_size == size
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < size / 2
