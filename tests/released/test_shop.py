"""An island with a user's class, timers and large values, as each release has stored it, is opened
whole. `shop.py` wrote the files."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.core import Entry, Position
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import encode_pass
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.storage.file import SUFFIX, CitizenFile
from tests.released.installed import SERVED
from tests.released.old_python import (
    back_up_after_refusal,
    has_old_code,
    may_log_refusal,
    stop_after_refusal,
)
from tests.released.shop import HERE, LARGE_VALUES, SUMMARY, shop_module

RELEASES = [path.parent for path in sorted(HERE.glob(f"*-py{PYTHON}/stored"))]
STORED = [path for path in sorted(HERE.glob("*.*.*/stored/*")) if path.is_dir()]

pytestmark = pytest.mark.filterwarnings(
    "ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"
)


def needs_old_python(stored: Path) -> bool:
    """Whether the log has calls of the user's class that only Python 3.11 can replay."""
    return has_old_code(stored.parents[1]) and stored.name in ("crashed", "archive")


def each_of(forms: list[Path]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("stored", forms, ids=lambda p: f"{p.name}-{p.parts[-3]}")


@pytest.mark.slow
@each_of(STORED)
@pytest.mark.may_log("large (value is|values are) lost")
def test_the_embedded_island_continues(stored: Path, tmp_path: Path) -> None:
    def embed(source: Path | None = None, **options: Any) -> paxos_ray.Island:
        return paxos_ray.embed(
            "shop", storage=tmp_path, archive=False, from_backup=source, **options
        )

    island = open_island(stored, "shop", tmp_path, embed, embed)
    try:
        check_island(island, stored)
    finally:
        island.shutdown()


@pytest.mark.slow
@may_log_refusal
# Once the previous release has reopened an island, it no longer matters which one wrote it.
@each_of([path for path in STORED if not needs_old_python(path) or path.parts[-3] == SERVED])
def test_the_island_continues_on_ray(stored: Path, name: str, tmp_path: Path) -> None:
    launch = partial(paxos_ray.launch, name, 1, storage=tmp_path, archive=False)
    restore = partial(paxos_ray.restore, name, citizens=1, hold=True)
    check_island(open_island(stored, name, tmp_path, launch, restore), stored)


def has_values(stored: Path) -> bool:
    return (stored.parts[-3], stored.name) != ("0.3.0", "archive")  # it archived only their keys


def open_island(
    stored: Path,
    name: str,
    storage: Path,
    start: Callable[[], paxos_ray.Island],
    restore: Callable[..., paxos_ray.Island],
) -> paxos_ray.Island:
    if stored.name in ("crashed", "stopped"):
        shutil.copytree(stored / "shop", storage / name)
        if needs_old_python(stored):
            stop_after_refusal(start, name, storage)
        return start()
    source = stored / "shop.backup" if stored.name == "backup" else stored
    if needs_old_python(stored):
        source = back_up_after_refusal(restore, source, storage)
    missing = pytest.warns(paxos_ray.ValuesMissing, match="'logo'")
    with nullcontext() if has_values(stored) else missing:
        island = restore(source, accept_loss=not has_values(stored))
    assert island.status().held and island.release()
    return island


def check_island(island: paxos_ray.Island, stored: Path) -> None:
    release = stored.parents[1]
    if has_old_code(release):
        with shop_module(release, "second") as shop:
            island.deploy("orders", shop.Orders, 0)
    assert island.get("orders").summary() == SUMMARY
    assert island.counter("sold").value() == 6
    files = island.large_map("files")
    assert files.sizes().keys() == LARGE_VALUES.keys()
    if has_values(stored):
        assert {key: files.get(key) for key in LARGE_VALUES} == LARGE_VALUES

    with shop_module(release, "first") as shop, pytest.raises(paxos_ray.AlreadyDeployed):
        island.deploy("orders", shop.Orders, 0)
    with shop_module(release, "second") as shop:
        island.deploy("orders", shop.Orders, 0)
        orders = island.upgrade("orders", shop.Orders, shop.migrate)
        assert orders.summary() == SUMMARY, "the unchanged class is recognised"
        with pytest.raises(shop.OutOfStock, match="1 mast missing"):
            orders.place("mast", 5)
        with pytest.raises(paxos_ray.QueueFull):
            orders.reject()
        orders.place("keel", 4)
        assert orders.summary() == {**SUMMARY, "stock": 0, "open": [*SUMMARY["open"], "keel"]}


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_the_log_replays_to_the_same_state_and_its_timers_fire(
    release: Path, tmp_path: Path
) -> None:
    shutil.copytree(release / "stored" / "crashed" / "shop", tmp_path, dirs_exist_ok=True)
    (path,) = tmp_path.glob(f"*{SUFFIX}")
    file = CitizenFile(path)
    pieces, entries = list(file.pieces()), file.read().entries
    file.close()
    reader, replica = PieceReader(iter(pieces)), Replica()
    replica.restore(reader.next())
    for entry in (*reader.following(), *entries):
        replica.apply(entry)
    assert replica.digest() == json.loads((release / "stored/expected.json").read_text())["digest"]

    last = entries[-1]
    position = Position(last.position.government, last.position.entry + 1)
    replica.apply(Entry(position, last.position, last.stamp + 86_400_000, encode_pass()))
    summary = value_of(replica.ask("orders", "summary", (pack(((), {})),)))
    assert summary == {**SUMMARY, "open": [], "days": 1}
