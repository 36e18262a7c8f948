"""Which citizen a log stream reads from after another one has trimmed the next entries."""

import asyncio
from collections.abc import Callable
from typing import Any
from unittest.mock import AsyncMock, Mock, call

import pytest
import ray
from ray.exceptions import RpcError

from paxos_ray import EntryGone, Position, RayNotInitialised
from paxos_ray.client.streams import cursor
from paxos_ray.client.streams.log_reader import LONG_POLL_S, LogReader
from paxos_ray.machines.replica.event_buffer import AVAILABLE, GONE
from paxos_ray.transport import citizens
from paxos_ray.transport.link import RayLink
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import Record
from paxos_ray.wire.requests import AskDeputy
from paxos_ray.wire.settings import CITIZEN, COORDINATOR, namespace
from paxos_ray.wire.signing import NO_SECRET
from tests.client.streams.fake_client import Process


def at(entry: int) -> Position:
    return Position(1, entry)


class World:
    """An island whose citizens hold some entries: `a=(4, 6)` means that the citizen `a` has the
    entries 4 to 6. The coordinator knows all citizens."""

    def __init__(self, **held: tuple[int, int]) -> None:
        self.held = held
        self.away = False  # Ray's control service
        self.asked: list[str] = []
        self.coordinator: Any = Process(holders=lambda *_: tuple(held))
        self.coordinator.credentials, self.coordinator._actor_id = NO_SECRET, b"rome's"
        self.reader = LogReader(RayLink("rome", self.coordinator), at(1))

    def read(self) -> tuple[Record, ...]:
        return asyncio.run(self.reader.read())

    def list_named_actors(self, all_namespaces: bool) -> list[dict[str, str]]:
        if self.away:
            raise RpcError("away")
        return [{"name": CITIZEN + id, "namespace": namespace("rome")} for id in self.held]

    def get_actor(self, name: str, namespace: str) -> Any:
        if name == COORDINATOR:
            return self.coordinator
        if not name.startswith(CITIZEN):
            raise ValueError(name)
        id = name.removeprefix(CITIZEN)
        citizen: Any = Process(extract=lambda *asked: self._extract(id, *asked))
        citizen._actor_id = id.encode()
        return citizen

    def _extract(self, id: str, since: Position, entries: int, size: int) -> bytes:
        self.asked.append(id)
        first, last = self.held[id]
        earliest, top = at(first - 1), at(last)
        if since < earliest:
            return seal((GONE, (), earliest, top))
        records = tuple(Record(at(n), 0, b"", 1, b"") for n in range(since.entry + 1, last + 1))
        return seal((AVAILABLE, records, earliest, top))


@pytest.fixture
def connect(monkeypatch: pytest.MonkeyPatch) -> Callable[[World], World]:
    def connect(world: World) -> World:
        monkeypatch.setattr(ray, "is_initialized", lambda: True)
        monkeypatch.setattr(ray, "get_actor", world.get_actor)
        monkeypatch.setattr(ray.util, "list_named_actors", world.list_named_actors)
        monkeypatch.setattr(citizens, "CitizenPeer", lambda actor, _: actor)
        world.reader._backoff.max_s = 0.0
        return world

    return connect


def test_entries_that_one_citizen_has_trimmed_are_read_from_another(
    connect: Callable[[World], World],
) -> None:
    world = connect(World(a=(4, 6), b=(2, 6)))
    world.reader.cursor.citizen = "a"
    assert world.read() == ()
    assert world.reader.cursor.search.active
    assert [record.position for record in world.read()] == [at(n) for n in range(2, 7)]
    assert world.asked == ["a", "b"]
    assert not world.reader.cursor.search.active


def test_entries_that_all_citizens_have_trimmed_are_gone(connect: Callable[[World], World]) -> None:
    world = connect(World(a=(5, 6), b=(4, 6)))
    world.reader.cursor.citizen = "a"
    assert world.read() == ()
    with pytest.raises(EntryGone) as gone:
        world.read()
    assert (gone.value.wanted, gone.value.earliest) == (at(1), at(3))


def test_the_search_continues_while_ray_cannot_name_the_other_citizens(
    connect: Callable[[World], World], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = connect(World(a=(4, 6)))
    world.reader.cursor.citizen, world.away = "a", True
    assert world.read() == ()
    world.held["b"] = (2, 6)
    while not (records := world.read()):
        assert len(world.asked) < 100
    assert [record.position for record in records] == [at(n) for n in range(2, 7)]
    world.reader.cursor.reached = at(1)
    del world.held["b"]
    world.reader.cursor.citizen = "a"
    assert world.read() == ()
    monkeypatch.setattr(cursor, "SEARCH_TIMEOUT_S", 0.0)
    with pytest.raises(EntryGone):
        world.read()


def test_without_ray_no_citizen_is_searched_for(
    connect: Callable[[World], World], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = connect(World(a=(2, 6)))
    world.reader.cursor.citizen = "a"
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    with pytest.raises(RayNotInitialised):
        world.read()


def test_the_deputy_reports_new_entries_only_while_the_coordinator_is_lost(
    connect: Callable[[World], World],
) -> None:
    world = connect(World(a=(2, 6)))
    coordinator = world.coordinator.answers["holders"] = Mock(side_effect=[TimeoutError, ("a",)])
    deputy = Mock(request=AsyncMock(side_effect=[("a",), ("a",), None]))
    world.reader._link.failover.deputies = {"deputy": deputy}  # type: ignore[attr-defined]
    for coordinator_calls in (1, 1, 1, 2):
        world.reader.cursor.citizen = None
        assert world.read()
        assert coordinator.call_count == coordinator_calls
    asked = AskDeputy(method="holders", arguments=(at(1), None, LONG_POLL_S))
    assert deputy.request.call_args_list == [call(asked)] * 3
