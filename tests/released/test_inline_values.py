"""This release reads a stored inline value, and the previous release reads a new one."""

import json
import os
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.handles.large_map import MAX_INLINE_BYTES, referenced_values
from tests.released.installed import SERVED, unpacked
from tests.remote_clients.shop import Shop
from tests.support.gateways import SECRET, Gateways
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S

FILE = Path(__file__).parent / "inline-values-1" / "reference.json"
VALUE = {"name": "rope", "lengths": [1, 2.5]}
VALUES = {"dict": VALUE, "none": None, "largest": b"\xff" * 900}
SIZES = {"dict": 128, "none": 128, "largest": MAX_INLINE_BYTES}

RELEASED_CLIENT = f"""
    assert paxos_ray.__version__ == {SERVED!r}
    island = paxos_ray.attach("shop", **PLACE)
    files = island.large_map("files")
    assert files.sizes() == {SIZES!r}
    assert {{key: files.get(key, "missing") for key in files.sizes()}} == {VALUES!r}
    assert files.count() == 3 and files.contains("none") and files.delete("none")
    files.put("equal", files.get("dict"))
    assert island.backup("backup").lost_values == ()
"""


def write() -> None:
    """Store what the key holds."""
    with testing.island() as island:
        files = island.large_map("files")
        files.count()
        files.put("a", VALUE)
        FILE.write_text(json.dumps(files._map.get("files/a")) + "\n")


def test_an_inline_value_is_read(paxos_island: testing.LocalIsland) -> None:
    files = paxos_island.large_map("files")
    files._map.put("files/a", json.loads(FILE.read_text()))
    assert (files.get("a"), files.sizes()) == (VALUE, {"a": SIZES["dict"]})


def use_from_the_previous_release(island, shop: Shop, has_gateway: bool, address: object) -> None:
    files = island.large_map("files")
    files.count()  # the client learns the feature level
    for key, value in VALUES.items():
        files.put(key, value)
    assert files.sizes() == SIZES and not referenced_values(island._client)
    variables = {**os.environ, "PYTHONPATH": python_path(unpacked(SERVED))}
    with Gateways(shop.folder) as gateways:
        if has_gateway:
            address = gateways.start("--address", address, env=variables).url
        shop.place = {"address": str(address), "secret": SECRET}
        assert shop.run(RELEASED_CLIENT, env=variables).wait(SOON_S) == 0, shop.output
    copy = paxos_ray.embed(
        "copy", storage=shop.folder / "copy", from_backup=shop.folder / "backup", secret=SECRET
    )
    try:
        for each in (files, copy.large_map("files")):
            assert (each.get("dict"), each.get("equal"), each.count()) == (VALUE, VALUE, 3)
    finally:
        copy.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize("has_gateway", [False, True])
def test_the_previous_release_reads_an_embedded_island(tmp_path: Path, has_gateway: bool) -> None:
    island = paxos_ray.embed("shop", storage=tmp_path / "state", secret=SECRET)
    try:
        with Shop(tmp_path) as shop:
            use_from_the_previous_release(island, shop, has_gateway, tmp_path / "state")
    finally:
        island.shutdown()


@pytest.mark.slow
def test_the_previous_release_reads_an_island_on_ray(tmp_path: Path, cluster: str) -> None:
    island = paxos_ray.launch("shop", 3, secret=SECRET)
    try:
        with Shop(tmp_path) as shop:
            use_from_the_previous_release(island, shop, False, cluster)
    finally:
        island.shutdown()
