"""After an erasure, all citizens scrub their files, even those that restart or join meanwhile."""

import os
import signal
from pathlib import Path
from typing import Any

import pytest
import ray

from paxos_ray import Limits, launch
from paxos_ray.durable.calling import caller
from paxos_ray.transport.ray_calls import find_named
from paxos_ray.wire.settings import CITIZEN
from tests.durable.customers import Customer, marker, places_in
from tests.durable.erased_files import await_scrub, fill_everything, places_by_file
from tests.support.backup_files import unpacked_members
from tests.support.soon import await_status, is_whole, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_shutdown_warns_of_a_pending_scrub(name: str, tmp_path: Path, caplog: Any) -> None:
    island = launch(name, 1, storage=tmp_path)
    customers = island.actors("customers", Customer, hosts=1)
    customers["ann"].move(marker("state"))
    customers.erase("ann")
    island.shutdown()
    assert places_by_file(tmp_path)
    assert "may still contain erased data" in caplog.text

    island = launch(name, 1, storage=tmp_path)
    assert island.status().citizens[0].scrub_pending_s is not None


def test_no_citizen_keeps_erased_data(name: str, tmp_path: Path, monkeypatch: Any) -> None:
    def hurry(_: Any) -> None:
        from tests.durable.erased_files import skip_delays

        skip_delays()

    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    folder = tmp_path / "state"
    backup = tmp_path / "backup"
    limits = Limits(cache_bytes=20_000)
    island = launch(name, storage=folder, limits=limits, archive=tmp_path / "archive")
    *_, voter = await_status(island, is_whole).citizens
    fill_everything(island)
    until(lambda: sum(file.endswith("-events") for file in places_by_file(folder)) == 3)

    os.kill(voter.pid, signal.SIGKILL)
    island.actors("customers").erase("ann")
    island.scale(4)
    status = await_status(island, lambda status: is_whole(status) and len(status.citizens) == 4)
    until(lambda: island.backup(backup) and not places_in(b"".join(unpacked_members(backup))))
    for citizen in status.citizens:
        ray.get(find_named(CITIZEN + citizen.id, name).__ray_call__.remote(hurry))
    await_scrub(island)

    assert places_by_file(folder) == {}
    until(lambda: marker("error") not in str(island.events()))
    assert island.actors("customers")["bob"].where() == "Oak Street 1"
