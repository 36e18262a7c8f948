"""The folder of a backup with its large values. The citizens' files are real, Ray is not used."""

import os
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import StorageError, TimedOut, ValuesMissing
from paxos_ray.citizen import value_store
from paxos_ray.citizen.value_store import LargeValues
from paxos_ray.client.large_values import CallDeadline, send
from paxos_ray.island.backups import large_values
from paxos_ray.island.backups.large_values import retained, save_values, stored_values
from paxos_ray.local.server import CompletedCall
from paxos_ray.storage.backups.encryption import NO_KEYS
from paxos_ray.storage.large_values import ValueFiles
from paxos_ray.wire.large_values import Content, PackedValue
from tests.support.clocks import time_with
from tests.support.soon import SOON_S

VALUE = PackedValue(bytes(range(250)) * 10, 1_000)
VALUES = {VALUE.content: ["models/v1"]}


class Island:
    """Three voters, as a client's `ValueStores`."""

    def __init__(self, folder: Path) -> None:
        self.citizens = {
            id: LargeValues(ValueFiles(folder / f"{id}.values", False)) for id in "abc"
        }
        self.living = tuple(self.citizens)
        self.mentioned = dict(VALUES)
        self.client: Any = SimpleNamespace(island="shop", link=SimpleNamespace(value_stores=self))

    def voters(self, limit_s: float) -> tuple[tuple[str, ...], tuple[str, ...]]:
        return tuple(self.citizens), self.living

    def keep(self, ids: Any, content: Content, number: int, piece: bytes) -> Any:
        return {id: CompletedCall(self.citizens[id].hold(content, number, piece)) for id in ids}

    def has(self, id: str, content: Content) -> CompletedCall:
        return CompletedCall(self.citizens[id].has(content))

    def read(self, id: str, content: Content, number: int) -> CompletedCall:
        return CompletedCall(self.citizens[id].piece(content, number))

    def put(self) -> None:
        assert send(self, VALUE, CallDeadline("putting", None))

    def save(self, url: Path) -> list[str]:
        return save_values(self.client, str(url), VALUES, lambda _: None)


@pytest.fixture
def island(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Island:
    (tmp_path / "shop").mkdir()
    island = Island(tmp_path / "shop")
    monkeypatch.setattr(large_values, "referenced_values", lambda *_: island.mentioned)
    monkeypatch.setattr("paxos_ray.handles.large_map.PATIENCE_S", 0.0)
    return island


@pytest.fixture
def truncated(tmp_path: Path) -> Path:
    """The file of the value in an earlier backup."""
    file = tmp_path / "backup.values" / VALUE.content.id
    file.parent.mkdir()
    file.write_bytes(next(VALUE.pieces()))
    return file


def test_a_repeated_backup_replaces_a_damaged_value(
    island: Island, tmp_path: Path, truncated: Path
) -> None:
    island.put()
    assert island.save(tmp_path / "backup") == []
    assert truncated.read_bytes() == b"".join(VALUE.pieces())


def test_a_lost_value_is_named_and_its_damaged_file_is_not_kept(
    island: Island, tmp_path: Path, truncated: Path
) -> None:
    assert island.save(tmp_path / "backup") == ["models/v1"]
    assert not truncated.exists()


@pytest.mark.parametrize("why", ["deleted", "silent"])
def test_a_backup_fails_without_a_value_that_is_not_lost(
    island: Island, tmp_path: Path, why: str
) -> None:
    if why == "deleted":
        island.mentioned.clear()
    else:
        island.put()
        island.living = ()
    with pytest.raises(TimedOut, match="'v1' of large map 'models' could not be read"):
        island.save(tmp_path / "backup")


def test_values_without_a_key_stay_during_a_long_backup(
    island: Island, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, rounds, prolong = [0.0], threading.Semaphore(0), large_values.prolong
    monkeypatch.setattr(value_store, "time", time_with(monotonic=lambda: now[0]))
    monkeypatch.setattr(large_values, "PROLONG_INTERVAL_S", 0.001)

    def half_a_minute(*arguments: Any) -> None:
        now[0] += 30
        prolong(*arguments)
        for citizen in island.citizens.values():
            citizen.lacking([])
        rounds.release()

    monkeypatch.setattr(large_values, "prolong", half_a_minute)
    island.put()
    island.mentioned.clear()
    others = set(threading.enumerate())
    with retained(island.client, VALUES):
        (prolonging,) = (t for t in set(threading.enumerate()) - others if t.name == "backup")
        assert all(rounds.acquire(timeout=SOON_S) for _ in range(10))
        assert island.save(tmp_path / "backup") == []
    prolonging.join(SOON_S)  # its last round needs the patches
    assert not prolonging.is_alive()
    assert os.listdir(tmp_path / "backup.values") == [VALUE.content.id]


@pytest.mark.may_log("large (value is|values are) lost")
def test_a_restore_names_the_key_of_a_damaged_or_missing_value(
    island: Island, tmp_path: Path, truncated: Path
) -> None:
    with pytest.raises(StorageError, match=r"damaged.*'v1' of large map 'models'"):
        list(stored_values("shop", f"{tmp_path}/backup.values/", VALUES, NO_KEYS, True))
    truncated.unlink()
    with pytest.warns(ValuesMissing, match="'v1' of large map 'models'"):
        list(stored_values("shop", f"{tmp_path}/backup.values/", VALUES, NO_KEYS, True))
