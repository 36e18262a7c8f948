"""Large maps on a real island, whose citizens die."""

import gc
import os
import signal
from collections.abc import Iterator
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import ray

import paxos_ray
from paxos_ray import Island, LargeMap, StorageError, ValueLost, testing
from paxos_ray.wire import large_values
from tests.support.soon import await_status, is_whole, until
from tests.support.value_files import LOGO

pytestmark = pytest.mark.slow

LIMIT_S = 120.0
LAST = 2_500_000


@pytest.fixture
def island(cluster: str) -> Iterator[Island]:
    island = paxos_ray.launch("large", 3)
    yield island
    island.shutdown()


def weights(seed: int = 0) -> Any:
    """20 MB: three pieces."""
    return np.random.default_rng(seed).random(LAST)


def kill(island: Island, id: str) -> None:
    (pid,) = (citizen.pid for citizen in island.status().citizens if citizen.id == id)
    assert pid is not None
    os.kill(pid, signal.SIGKILL)


def have(island: Island, map: LargeMap, keys: int) -> bool:
    """Whether all voters have the expected number of values."""
    value_stores = map._client.link.value_stores
    voters, living = value_stores.voters(LIMIT_S)
    mentions = [row[1] for row in map._map.prefix(map._prefix, timeout_s=LIMIT_S)[0]]
    contents = [large_values.Content.from_reference(mention) for mention in mentions]
    assert len(contents) == keys
    asked = [value_stores.has(id, content) for id in living for content in contents if content]
    return voters == living and all(call.wait(LIMIT_S) for call in asked)


def test_values_outlive_all_citizens_that_got_them(island: Island) -> None:
    models = island.large_map("models")
    values = {"v1": weights(1), "v2": {"weights": weights(2), "name": "ä"}, "v3": LOGO}
    for key, value in values.items():
        models.put(key, value, timeout_s=LIMIT_S)
    first = [citizen.id for citizen in island.status().citizens]
    for id in first:
        until(lambda: have(island, models, 3))
        kill(island, id)
        assert (models.get("v1", timeout_s=LIMIT_S) == values["v1"]).all()
        await_status(island, is_whole)
    assert not set(first) & {citizen.id for citizen in island.status().citizens}
    np.testing.assert_equal(models.get("v2", timeout_s=LIMIT_S), values["v2"])
    assert models.sizes() == {
        "v1": 20_000_192,
        "v2": pytest.approx(20_000_300, abs=200),
        "v3": 1_152,
    }


def test_an_island_that_shrinks_keeps_its_values(island: Island) -> None:
    models = island.large_map("models")
    models.put("v1", weights(1), timeout_s=LIMIT_S)
    island.scale(7, timeout_s=LIMIT_S)
    models.put("v2", weights(2), timeout_s=LIMIT_S)
    island.scale(3, timeout_s=LIMIT_S)
    for seed in (1, 2):
        assert (models.get(f"v{seed}", timeout_s=LIMIT_S) == weights(seed)).all()


@pytest.mark.may_log("large (value is|values are) lost")
def test_a_lost_value_is_an_error_that_says_so(
    island: Island, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.handles.large_map.PATIENCE_S", 0.5)
    models = island.large_map("models")
    models.put("v1", LOGO, timeout_s=LIMIT_S)
    mention = models._map.get(models._prefix + "v1")
    models._map.put(models._prefix + "lost", [mention[0], "0" * 40, *mention[2:]])
    with pytest.raises(ValueLost, match="'lost'"):
        models.get("lost", timeout_s=LIMIT_S)
    assert models.get("v1") == LOGO
    until(lambda: any("lost" in line for line in island.status().underway))
    island.scale(5, timeout_s=LIMIT_S)
    island.scale(3, timeout_s=LIMIT_S)


def test_a_value_is_not_called_lost_while_the_voters_cannot_be_asked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("paxos_ray.handles.large_map.PATIENCE_S", 0.0)
    with testing.island() as island:
        models = island.large_map("models")
        models.put("v1", LOGO)
        stores = models._client.link.value_stores
        answers = chain([((), ())] * 3, repeat(stores.voters(LIMIT_S)))
        monkeypatch.setattr(stores, "voters", lambda _: next(answers))
        assert models.get("v1") == LOGO


def test_a_stored_island_has_its_values_after_it_was_down(cluster: str, tmp_path: Path) -> None:
    with pytest.warns(paxos_ray.SharedDisk):
        island = paxos_ray.launch("large", 3, storage=tmp_path, secret="s" * 32)
    models = island.large_map("models")
    models.put("v1", weights(1), timeout_s=LIMIT_S)
    models.put("v2", weights(1), timeout_s=LIMIT_S)
    models.delete("v1")
    island.shutdown()
    with pytest.warns(paxos_ray.SharedDisk):
        island = paxos_ray.launch("large", 3, storage=tmp_path, secret="s" * 32)
    models = island.large_map("models")
    assert models.get("v1", timeout_s=LIMIT_S) is None
    assert (models.get("v2", timeout_s=LIMIT_S) == weights(1)).all()
    island.shutdown()
    assert list(tmp_path.glob("*/*.values/*"))
    paxos_ray.erase("large", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_a_backup_has_the_large_values(island: Island, tmp_path: Path) -> None:
    models, file = island.large_map("models"), tmp_path / "large.backup"
    for seed in (1, 2):
        models.put(f"v{seed}", weights(seed), timeout_s=LIMIT_S)
    island.backup(file)
    values = sorted((tmp_path / "large.backup.values").iterdir())
    assert len(values) == 2
    island.shutdown()
    again = paxos_ray.restore("large", file)
    models = again.large_map("models")
    assert (models.get("v1", timeout_s=LIMIT_S) == weights(1)).all()
    again.shutdown()
    values[1].write_bytes(b"damaged")
    with pytest.raises(StorageError, match="damaged"):
        paxos_ray.restore("large", file)
    assert "large" not in paxos_ray.islands()


@pytest.fixture(scope="module")
def shared(cluster: str) -> Iterator[Island]:
    """One island for the tests that do it no harm."""
    island = paxos_ray.launch("large-shared", 3)
    yield island
    island.shutdown()


def test_a_value_outlives_the_program_that_put_it(shared: Island) -> None:
    @ray.remote(num_cpus=0, max_retries=0)
    def train(models: LargeMap) -> None:
        models.put("from a task", ray.put(weights(3)))

    models = shared.large_map("models")
    ray.get(train.remote(models), timeout=LIMIT_S)
    gc.collect()
    assert (models.get("from a task", timeout_s=LIMIT_S) == weights(3)).all()
