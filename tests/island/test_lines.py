"""An island whose processes open no connections of their own, or only in a range of ports."""

import os
import signal
from typing import Any

import pytest
import ray

from paxos_ray import Island, launch
from paxos_ray.citizen.snapshots.chunks import SMALL_BYTES
from paxos_ray.lines.line import Line
from paxos_ray.transport.citizens import CitizenPeer
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.wire.settings import CITIZEN
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SOON_S = 60.0


def addresses(island: Island) -> list[Any]:
    """Where the coordinator and the citizens accept lines."""
    client: Any = island._client
    credentials = client.credentials
    citizens = [Peer(actor, credentials) for actor in actors_of(island.name, CITIZEN).values()]
    addresses = [citizen.introduce.remote().wait(SOON_S).line for citizen in citizens]
    return [client.coordinator.progress.remote().wait(SOON_S).line, *addresses]


def lines_to_citizens(island: Island) -> set[Line | None]:
    """The lines of this process to citizens that it calls directly."""
    client: Any = island._client
    return {citizen.line for citizen in client.link._citizen_peers._known.values()}


def use(island: Island) -> None:
    """Write and read, even after the loss of the leader."""
    counter, shelf = island.counter("used"), island.map("shelf")
    assert [counter.increment(1, timeout_s=SOON_S) for _ in range(3)] == [1, 2, 3]
    shelf.put("a", b"b", timeout_s=SOON_S)
    leader = island.status().leader
    assert leader is not None
    assert leader.pid is not None
    os.kill(leader.pid, signal.SIGKILL)
    assert counter.increment(1, timeout_s=SOON_S) == 4
    assert counter.value(timeout_s=SOON_S) == 4
    assert shelf.get("a", timeout_s=SOON_S) == b"b"
    assert counter.value.options(consistency="session")(timeout_s=SOON_S) == 4
    until(lambda: counter.value.options(consistency="eventual")(timeout_s=SOON_S) == 4)


def test_without_lines_all_calls_go_by_ray(name: str) -> None:
    island = launch(name, lines=False)
    assert addresses(island) == [None] * 4
    use(island)
    assert lines_to_citizens(island) == {None}


def test_lines_use_only_these_ports(name: str) -> None:
    first, last = 23_400, 23_415
    island = launch(name, ports=(first, last))
    client: Any = island._client
    until(lambda: client.coordinator.line is not None)
    ports = [port for _, port, _ in addresses(island)]
    assert len(set(ports)) == 4
    assert all(first <= port <= last for port in ports)
    use(island)


def test_reads_watches_and_streams_take_the_same_lines(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = launch(name)
    counter, shelf = island.counter("sold"), island.map("shelf")

    async def refuse(*_: object) -> None:
        raise AssertionError("this goes by Ray")

    with shelf.watch(timeout_s=SOON_S) as watch, island.log(timeout_s=SOON_S) as log:

        def has_lines() -> bool:
            shelf.put("a", b"b", timeout_s=SOON_S)
            assert next(watch).key == "a"
            assert next(log)
            for consistency in ("session", "eventual"):
                counter.value.options(consistency=consistency)(timeout_s=SOON_S)
            return None not in lines_to_citizens(island)

        until(has_lines)
        monkeypatch.setattr(CitizenPeer, "_by_ray", refuse)
        for _ in range(20):
            assert has_lines()
    island.shutdown()
    until(lambda: lines_to_citizens(island) <= {None})


def test_the_deputy_is_called_over_a_line_immediately(name: str) -> None:
    island = launch(name)
    counter = island.counter("sold")
    assert counter.increment(1, timeout_s=SOON_S) == 1
    client: Any = island._client
    deputy = until(lambda: client.link.failover.deputy)
    until(lambda: deputy.line is not None)
    by_ray: list[str] = []

    async def refuse(method: str, _: object) -> None:
        by_ray.append(method)
        raise AssertionError("this goes by Ray")

    deputy._by_ray = refuse
    client.link.failover._coordinator_answers = lambda _: False  # otherwise the client soon returns
    pid = island.status().coordinator_pid
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    assert counter.increment(1, timeout_s=SOON_S) == 2
    assert client.link.relay is deputy
    assert by_ray == []


def test_only_a_large_state_goes_through_rays_store(name: str) -> None:
    def break_the_store(actor: Any, broken: bool) -> None:
        if broken:
            actor.citizen.snapshots.sender.fetch = None
        else:
            del actor.citizen.snapshots.sender.fetch

    island = launch(name, secret="sixteen letters!")
    donors = actors_of(name, CITIZEN).values()
    for size, citizens in ((SMALL_BYTES // 2, 4), (2 * SMALL_BYTES, 5)):
        ray.get([each.__ray_call__.remote(break_the_store, size < SMALL_BYTES) for each in donors])
        island.map("shelf").put("a", bytes(size))
        island.scale(citizens, timeout_s=SOON_S)
    assert len({citizen.digest for citizen in island.settled(SOON_S).citizens}) == 1
