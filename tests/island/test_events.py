"""A real island keeps its events, whichever of its processes die."""

import os
import signal
from pathlib import Path

import pytest

from paxos_ray import Island, IslandEvent, launch, testing
from paxos_ray.wire.events import NOTHING_LOST
from tests.cli.carts import Cart
from tests.support.soon import SOON_S, await_status, is_whole, until


def await_event(island: Island, kind: str, subject: str | None = None) -> IslandEvent:
    """Wait for an event of this kind, and return the last one."""

    def found() -> list[IslandEvent]:
        events = island.events(timeout_s=SOON_S)
        return [e for e in events if e.kind == kind and subject in (None, e.subject)]

    return until(found)[-1]  # type: ignore[no-any-return]


@pytest.mark.slow
def test_the_events_survive_the_leader_the_coordinator_and_a_host(name: str) -> None:
    island = launch(name, secret="a secret of the events")
    carts = island.actors("carts", Cart, hosts=1)
    carts["ann"].add("rope")
    await_event(island, "actors_settled")
    before = await_status(island, lambda status: status.health == "healthy")
    assert before.leader is not None and before.leader_pid is not None
    for pid in (before.coordinator_pid, before.leader_pid):
        os.kill(pid, signal.SIGKILL)
    assert island.counter("sold").increment(1, timeout_s=SOON_S) == 1
    assert NOTHING_LOST in await_event(island, "elected").text
    assert await_event(island, "coordinator").severity == "warning"
    assert await_event(island, "died", before.leader.id).node_id == before.leader.node_id
    until(lambda: any(event.replaces == before.leader.id for event in island.events()))

    (host,) = await_status(island, is_whole).actors[0].hosts
    assert host.pid is not None
    os.kill(host.pid, signal.SIGKILL)
    await_event(island, "host_died", host.id)
    until(lambda: any(event.replaces == host.id for event in island.events()))
    status = await_status(island, lambda status: status.events[-1].kind == "healthy")
    kinds = [event.kind for event in island.events()]
    assert status.health == "healthy" and kinds[0] == "launched" and kinds.count("died") == 1


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
@pytest.mark.usefixtures("patient_events")
def test_a_stored_island_keeps_its_events(name: str, tmp_path: Path) -> None:
    launch(name, 1, storage=tmp_path).shutdown()
    events = launch(name, 1, storage=tmp_path).events()
    kinds = [event.kind for event in events if event.kind != "healthy"]
    assert kinds == ["launched", "shutdown", "resumed"]
    assert not any(NOTHING_LOST in event.text for event in events), "there is only one voter"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
def test_hosts_that_stopped_with_their_island_cause_no_warning(name: str, tmp_path: Path) -> None:
    island = launch(name, 1, storage=tmp_path)
    (old,) = island.actors("carts", Cart, hosts=1).status().hosts
    island.shutdown()
    island, alarms = launch(name, 1, storage=tmp_path), []

    def has_new_host() -> bool:
        status = island.status()
        alarms.extend(status.alarms)
        return any(group.settled and group.hosts[0].id != old.id for group in status.actors)

    until(has_new_host)
    assert "host_died" not in [event.kind for event in island.events()]
    assert not any("no host" in alarm for alarm in alarms)


def test_a_local_island_has_no_events() -> None:
    with testing.island() as island:
        assert island.events(timeout_s=1) == ()
