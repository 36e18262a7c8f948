"""Large values in backups, on damaged or full disks, and when they are lost."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Island, StorageError, ValueLost, ValuesMissing
from paxos_ray.island.backups import donors
from paxos_ray.island.backups import writing as backup
from paxos_ray.wire.large_values import PackedValue
from tests.support.damage import flip
from tests.support.soon import SOON_S, await_status, until
from tests.support.value_files import LOGO, padded

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]


@pytest.fixture
def island(name: str) -> Island:
    return paxos_ray.launch(name)


def test_a_backup_has_the_values_of_keys_that_are_being_overwritten(
    island: Island, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    models = island.large_map("models")

    def overwrite_before(step: str, module: Any = backup) -> None:
        original = getattr(module, step)

        def overwrite(*arguments: Any, **options: Any) -> Any:
            models.put("v1", padded(step))
            written = island._client.seen  # the donor is a follower, which applies it later
            await_status(
                island, lambda s: all(c.alive and c.applied >= written for c in s.citizens)
            )
            return original(*arguments, **options)

        monkeypatch.setattr(module, step, overwrite)

    models.put("v1", padded("first"))
    overwrite_before("find_donor", donors)
    overwrite_before("_write_files")
    overwrite_before("save")
    made = island.backup(tmp_path / "backup")
    assert made.lost_values == ()
    island.shutdown()
    restored = paxos_ray.restore(name, made.url)
    assert restored.large_map("models").get("v1") == padded("_write_files")


@pytest.mark.may_log("large (value is|values are) lost")
def test_lost_values_are_named_and_block_nothing(
    island: Island, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.handles.large_map.PATIENCE_S", 0.0)
    models, file = island.large_map("new/models"), tmp_path / "first"
    keys = [f"v{number:03}" for number in range(101)]  # more than a citizen reports at once
    with ThreadPoolExecutor(20) as threads:
        list(threads.map(models.put, keys, map(padded, keys)))
    island.backup(file)
    island.shutdown()
    shutil.rmtree(tmp_path / "first.values")
    with pytest.raises(StorageError, match=r"'v000' of large map 'new/models'.*accept_loss"):
        paxos_ray.restore(name, file, 4)
    with pytest.warns(ValuesMissing, match="'v000' of large map 'new/models'") as warned:
        island = paxos_ray.restore(name, file, 4, accept_loss=True)
    lost = tuple(("new/models", key) for key in keys)
    assert [each.message.keys for each in warned] == [lost]

    models = island.large_map("new/models")
    models.put("whole", LOGO)
    with pytest.raises(ValueLost, match=r"'new/models'.*'v007'"):
        models.get("v007")
    island.scale(3, timeout_s=SOON_S)
    island.renew(timeout_s=SOON_S)
    await_status(island, lambda status: "'v000' of large map 'new/models'" in str(status.underway))
    assert models.get("whole") == LOGO
    with pytest.warns(ValuesMissing, match="'v000' of large map 'new/models'"):
        assert island.backup(tmp_path / "second").lost_values == lost
    assert len(list((tmp_path / "second.values").iterdir())) == 1


def test_damaged_copies_are_found_and_repaired(name: str, tmp_path: Path) -> None:
    value = os.urandom(100_000)
    whole, id = b"".join(PackedValue(value).pieces()), PackedValue(value).content.id

    def copies() -> list[Path]:
        return sorted(tmp_path.glob(f"*/*.values/{id}"))

    island = paxos_ray.launch(name, storage=tmp_path)
    island.large_map("models").put("v1", value)
    island.shutdown()
    first, second, _ = copies()
    flip(first)
    os.truncate(second, 50_000)
    (stored,) = paxos_ray.stored_islands(tmp_path, check=True)
    problems = [file.problem for file in stored.files if file.problem]
    assert (len(problems), stored.problem) == (2, None)
    assert str(first) in str(problems)

    island = paxos_ray.launch(name, storage=tmp_path)
    until(lambda: [copy.read_bytes() for copy in copies()] == [whole] * 3)
    flip(first)
    island.renew(timeout_s=SOON_S)
    until(lambda: len({copy.stat().st_ino for copy in copies()}) == 3)
    assert [copy.read_bytes() for copy in copies()] == [whole] * 3


def test_a_value_that_the_disk_cannot_hold_is_rejected(disk: Path, name: str) -> None:
    island = paxos_ray.launch(name, storage=disk, storage_sync=False)
    models, pids = island.large_map("models"), {each.pid for each in island.status().citizens}
    models.put("v1", LOGO)
    for size in (120 << 20, 60 << 20):  # room for no copy, and for one
        with pytest.raises(StorageError, match=r"the disk is full.*'v1'"):
            models.put("v1", bytes(size), timeout_s=SOON_S)
        assert models.get("v1") == LOGO
        island.counter("sold").increment(timeout_s=SOON_S)
    assert {each.pid for each in island.status().citizens} == pids
