"""Renewing islands, and learning the feature level after a coordinator's death."""

import datetime
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_list

from paxos_ray import FewCitizens, NotEnoughCitizens, Superseded, __version__, launch
from paxos_ray.client.streams import event_reader
from paxos_ray.island.level_keeping import keep_current_level
from paxos_ray.machines.level import FIRST, LEVEL
from paxos_ray.retry import Deadline
from paxos_ray.transport.ray_internals import (
    KeptLevel,
    _kept_level_key,
    stored_kept_level,
)
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def test_an_idle_watch_survives_a_renewal_within_one_poll(name: str, monkeypatch) -> None:
    """The new citizens have no events from before they joined."""
    monkeypatch.setattr(event_reader, "LONG_POLL_S", 600.0)
    island = launch(name, 3, progress=False)
    prices = island.map("prices")
    with prices.watch() as watch:
        prices.put("rope", 1)
        assert watch.next(SOON_S).key == "rope"
        island.renew(progress=False)
        prices.put("nail", 2)
        assert watch.next(SOON_S).key == "nail"


def test_all_citizens_are_renewed_once_there_are_enough_and_nothing_is_lost(name: str) -> None:
    with pytest.warns(FewCitizens):
        island = launch(name, 1, progress=False)
    counter = island.counter("sold")
    for citizens in (1, 2):  # either way there is only one voter
        before = island.scale(citizens, progress=False)
        with pytest.raises(NotEnoughCitizens, match="scale the island to three citizens first"):
            island.renew(progress=False)
        assert island.government() == before
    before, pid = island.scale(3, progress=False), island.status().coordinator.pid
    responses = [counter.increment.remote(1) for _ in range(100)]
    after = island.renew(progress=False)
    assert [response.result(SOON_S) for response in responses] == list(range(1, 101))
    assert len(after.citizens) == len(after.parliament) == 3
    assert not set(after.citizens) & set(before.citizens)
    assert counter.value(timeout_s=SOON_S) == 100
    assert island.status().coordinator.pid != pid, "the coordinator runs the new package, too"
    until(lambda: island.status().coordinator.deputy_release == __version__)
    assert len({citizen.digest for citizen in island.settled(timeout_s=SOON_S).citizens}) == 1


def test_a_stopped_renewal_replaces_no_more_citizens(name: str) -> None:
    island = launch(name, 3, progress=False)
    assert not island.stop_renewal()
    before = {*island.government().citizens}
    with ThreadPoolExecutor(1) as pool:
        renewal = pool.submit(island.renew, progress=False, keep_level=True)
        until(lambda: any(" is being launched" in line for line in island.status().underway))
        assert island.stop_renewal()
        with pytest.raises(Superseded, match="another client has since stopped it"):
            renewal.result(SOON_S)
    status = island.status()
    remaining = {citizen.id for citizen in status.citizens}
    assert status.shaped and len(remaining) == 3 and remaining & before
    assert not island.stop_renewal()

    assert (status.level, status.keeps_level) == (LEVEL, True)
    assert island.raise_level() == LEVEL and not island.status().keeps_level
    assert {*island.government().citizens} == remaining


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
def test_a_stored_island_keeps_its_level_on_a_cluster_that_has_no_record_of_it(
    name: str, tmp_path: Path
) -> None:
    island = launch(name, 1, storage=tmp_path, progress=False)
    keep_current_level(island._control, Deadline(SOON_S))
    republic = island.status().republic
    island.shutdown(SOON_S)
    _internal_kv_del(_kept_level_key(republic))
    island = launch(name, 1, storage=tmp_path, progress=False)
    assert island.status().keeps_level
    assert stored_kept_level(republic) == KeptLevel(LEVEL), "new citizens look it up there"


def classes_of_citizens() -> int:
    """How many copies of the class of citizens are stored on the cluster."""
    keys = _internal_kv_list(b"ActorClass:", namespace=b"fun")
    stored = [_internal_kv_get(key, namespace=b"fun") or b"" for key in keys]
    return sum(b"CitizenActor" in each for each in stored)


def test_additional_citizens_do_not_store_their_class_again(name: str) -> None:
    before = classes_of_citizens()
    island = launch(name, 3, progress=False)
    island.scale(4, progress=False)
    # This process starts the first citizens, and the coordinator the fourth. Either may have stored
    # its copy for an earlier test: coordinators that were forked from one process have the same.
    assert 0 < classes_of_citizens() <= before + 2


def test_a_first_date_waits_for_a_coordinator_that_was_killed(name: str) -> None:
    island = launch(name, 3, progress=False)
    days = island.map("days")
    days.put("count", 1)
    status = island.settled()
    island._client.level = FIRST  # as in a process that has just attached, and heard nothing yet
    os.kill(status.coordinator.pid, signal.SIGKILL)
    days.put("first", datetime.date(2026, 1, 1))
    assert days.get("first") == datetime.date(2026, 1, 1)


def test_the_leader_can_be_among_those_that_leave_an_only_voter_behind(name: str) -> None:
    island = launch(name, 3, parliament_floor=1, progress=False)
    assert island.counter("sold").increment(1) == 1
    leader, staying, last = island.government().parliament
    after = island.scale(1, leaving=[last, leader], timeout_s=20, progress=False)
    assert list(after.citizens) == [staying]
    assert island.counter("sold").increment(1) == 2
    before = island.scale(2, progress=False)
    with pytest.raises(NotEnoughCitizens, match="scale the island to three citizens first"):
        island.scale(1, leaving=[staying], progress=False)
    assert island.government() == before
