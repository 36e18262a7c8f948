"""An island with a user's class, timers and large values, as each release has stored it, is opened
whole. `shop.py` wrote the files."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.citizen.snapshots.chunks import PieceReader
from paxos_ray.core import Entry, Position
from paxos_ray.machines import Replica
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import encode_pass
from paxos_ray.machines.pickling.by_value import pack
from paxos_ray.storage.file import SUFFIX, CitizenFile
from tests.released.installed import version_of
from tests.released.shop import HERE, LARGE_VALUES, SUMMARY, shop_module
from tests.support.old_enums import needs_enums_by_value

RELEASES = [path.parent for path in sorted(HERE.glob("*.*.*/stored"))]
STORED = [path for path in sorted(HERE.glob("*.*.*/stored/*")) if path.is_dir()]

pytestmark = [
    pytest.mark.skipif(PYTHON != "3.11", reason="the stored code is for Python 3.11"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"),
]


@pytest.mark.slow
@pytest.mark.parametrize("stored", STORED, ids=lambda path: f"{path.name}-{path.parts[-3]}")
@pytest.mark.may_log("large (value is|values are) lost")
def test_the_island_continues(stored: Path, name: str, tmp_path: Path) -> None:
    release, form = stored.parents[1], stored.name
    has_values = (release.name, form) != ("0.3.0", "archive")  # that release archived only keys
    if form in ("crashed", "stopped"):
        shutil.copytree(stored / "shop", tmp_path / name)
        island = paxos_ray.launch(name, 1, storage=tmp_path)
    elif has_values:
        source = stored / "shop.backup" if form == "backup" else stored
        island = paxos_ray.restore(name, source, 1, hold=True)
        assert island.status().held and island.release()
    else:
        with pytest.warns(paxos_ray.ValuesMissing, match="'logo'"):
            island = paxos_ray.restore(name, stored, 1, hold=False)
    assert island.get("orders").summary() == SUMMARY
    assert island.counter("sold").value() == 6
    files = island.large_map("files")
    assert files.sizes().keys() == LARGE_VALUES.keys()
    if has_values:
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


@needs_enums_by_value
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_the_log_replays_to_the_same_state_and_its_timers_fire(
    release: Path, tmp_path: Path
) -> None:
    shutil.copytree(release / "stored" / "crashed" / "shop", tmp_path, dirs_exist_ok=True)
    (path,) = tmp_path.glob(f"*{SUFFIX}")
    file = CitizenFile(path)
    pieces, entries = list(file.pieces()), file.read().entries
    file.close()
    if version_of(release) < (0, 6):  # later ones pickle exceptions by their public names
        for module in (b"machines.context", b"machines.errors", b"machines.exceptions"):
            assert module in b"".join(pieces), "the checkpoint refers to this module by name"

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
