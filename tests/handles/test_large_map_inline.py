"""A large map stores a small value with its key."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

import paxos_ray
from paxos_ray import IdempotencyConflict, LargeMap, UpgradeNeeded
from paxos_ray.handles import large_map
from paxos_ray.handles.large_map import MAX_INLINE_BYTES, referenced_values
from paxos_ray.machines.level import Feature
from paxos_ray.testing import LocalIsland
from paxos_ray.wire.large_values import FORMAT, PackedValue

LARGE = bytes(MAX_INLINE_BYTES)


def map_of(island: Any) -> LargeMap:
    files: LargeMap = island.large_map("files")
    files.count()  # the client learns the feature level
    return files


def keys_with_files(files: LargeMap) -> list[str]:
    return sorted(key for keys in referenced_values(files._client).values() for key in keys)


def test_a_small_value_needs_no_call_to_a_voter(
    paxos_island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = map_of(paxos_island)
    for name in ("send", "is_stored", "fetch"):
        monkeypatch.delattr(large_map, name)
    values = {"bytes": bytes(100), "none": None, "array": np.arange(3)}
    for key, value in values.items():
        files.put(key, value)
    np.testing.assert_equal({key: files.get(key, "missing") for key in values}, values)
    files.get("array")[0] = 7
    assert files.get("array")[0] == 0


def test_small_and_large_values_replace_each_other(paxos_island: LocalIsland) -> None:
    files = map_of(paxos_island)
    for value, keys in ((LARGE, ["files/a"]), (b"small", []), (LARGE, ["files/a"])):
        files.put("a", value)
        assert (files.get("a"), keys_with_files(files)) == (value, keys)


def test_a_retry_matches_a_put_from_before_the_level_rose(
    paxos_island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = map_of(paxos_island)
    put = files.put.options(idempotency_key="once")
    with monkeypatch.context() as patch:
        patch.setattr(Feature, "INLINE_VALUES", Feature.INLINE_VALUES + 1)
        version = put("a", "small")
    assert put("a", "small") == version
    with pytest.raises(IdempotencyConflict):
        put("a", "other")
    files.put("b", "small")
    assert keys_with_files(files) == ["files/a"]
    assert files.sizes()["a"] == files.sizes()["b"]


def test_a_value_of_a_later_release_has_no_size(paxos_island: LocalIsland) -> None:
    files = map_of(paxos_island)
    files._map.put("files/a", [FORMAT + 1, "unknown"])
    for read in (files.sizes, lambda: files.get("a")):
        with pytest.raises(UpgradeNeeded, match="'a'"):
            read()


@pytest.mark.parametrize("source", ["state", "backup", "archive"])
def test_a_small_value_is_kept_without_a_file(tmp_path: Path, source: str) -> None:
    island = paxos_ray.embed("shop", storage=tmp_path / "state", archive=tmp_path / "archive")
    try:
        map_of(island).put("a", "small")
        island.backup(tmp_path / "backup")
    finally:
        island.shutdown()
    assert not list(tmp_path.rglob(f"*{PackedValue('small').content.id}*"))
    assert paxos_ray.verify(tmp_path / "backup") and paxos_ray.verify(tmp_path / "archive")
    if source == "state":
        island = paxos_ray.embed("shop", storage=tmp_path / "state", archive=tmp_path / "archive")
    else:
        island = paxos_ray.embed("shop", storage=tmp_path / "copy", from_backup=tmp_path / source)
    try:
        assert island.large_map("files").get("a") == "small"
    finally:
        island.shutdown()
