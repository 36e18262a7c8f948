"""An erased actor is in no later backup, and can be erased again from an earlier one."""

from pathlib import Path

import pytest

from paxos_ray import Limits
from tests.durable.customers import PLACES, Customer, fill, marker, places_in
from tests.support.backup_files import unpacked_members
from tests.support.soon import until

pytestmark = pytest.mark.slow

SMALL_CACHE = Limits(cache_bytes=20_000)  # so that there is a state file


def places_in_backup(island, path: Path) -> set[str]:
    island.backup(path)
    values = [file for file in Path(f"{path}.values").rglob("*") if file.is_file()]
    members = unpacked_members(path)
    return places_in(b"".join([*members, *map(Path.read_bytes, values)]))


@pytest.mark.parametrize("has_state_file", [False, True])
def test_only_an_earlier_backup_has_the_actor(embed, tmp_path, has_state_file):
    options = {"limits": SMALL_CACHE} if has_state_file else {}
    island = embed(**options)
    customers = island.actors("customers", Customer)
    customers["ann"].order(marker("large") + "." * (5 << 20))
    fill(customers, "ann")
    assert places_in_backup(island, tmp_path / "before") == {*PLACES, "large"}
    island.shutdown()  # its checkpoint has the actor

    island = embed(**options)
    assert bool(island.status().citizens[0].state_file_bytes) == has_state_file
    assert island.actors("customers", Customer).erase("ann")
    assert places_in_backup(island, tmp_path / "after") == set()

    held = embed("copy", from_backup=tmp_path / "before", hold=True, **options)
    assert held.actors("customers").erase("ann")
    held.release()
    customers = held.actors("customers", Customer)
    assert customers["ann"].where() == "" and customers.runs() == []
    assert places_in_backup(held, tmp_path / "again") == set()


def test_a_quiet_island_replaces_its_checkpoint_after_an_erasure(embed):
    island = embed()
    customers = island.actors("customers", Customer)
    customers["ann"].move(marker("state"))
    before = island.status().citizens[0].checkpoint
    customers.erase("ann")
    until(lambda: island.status().citizens[0].checkpoint != before)
