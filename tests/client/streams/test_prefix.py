"""Watching keys with a prefix: only those are delivered."""

import asyncio
import threading
import uuid
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, Island, TimedOut, launch
from paxos_ray.client.streams.event_buffer import EventBuffer
from paxos_ray.client.streams.event_reader import EventReader
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import Prefix
from paxos_ray.procession import Absent
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import EventRequest
from tests.client.streams.fake_client import Client, Process, coordinator
from tests.support.soon import SOON_S


class Citizen(Process):
    """A citizen with an event feed."""

    def __init__(self) -> None:
        super().__init__(watch=self._watch)
        self.board = EventFeed(1 << 20)
        self.board.append(Position(1, 0), ())
        self.sent: list[Any] = []

    def _watch(self, who: str, wants: bytes, wait_s: float) -> bytes:
        asked = [from_fields(EventRequest, want) for want in unseal(wants)]
        found = self.board.wait(who, asked, 0.01)
        self.sent += [event[2] for each in found for event in each.events]
        return seal([tuple(each) for each in found])


def test_only_keys_with_the_prefix_are_delivered() -> None:
    citizen = Citizen()
    keys: list[Any] = ["user/1", "other", None, 7, b"user/2", ["user/3"], "user", "user/", "USER/"]
    for number, key in enumerate([*keys, "user/last"], 1):
        position = Position(1, number)
        citizen.board.append(position, [Event(position, 0, "map", key, number)])
    reader = EventReader(Client(coordinator(), a=citizen))
    buffer, notified = (
        EventBuffer("map", Prefix("user/"), Position(1, 0), 1 << 20),
        threading.Event(),
    )
    buffer.notifier._callbacks.append(notified.set)
    reader.add(buffer)
    assert notified.wait(SOON_S)
    outcome = []
    while not isinstance(change := buffer.take(), Absent):
        outcome.append(change.key)
    buffer.close()
    assert outcome == ["user/1", "user/", "user/last"]
    assert citizen.sent[:3] == outcome, "the citizen sends no other keys"


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"prefix-{uuid.uuid4().hex[:8]}", audit_s=0)
    yield island
    island.shutdown()


@paxos_ray.replicated
class Crier:
    def cry(self, *keys: Any) -> None:
        for key in keys:
            paxos_ray.context().publish("heard", key)


@pytest.mark.slow
def test_maps_and_objects_can_be_watched_by_prefix(island: Island) -> None:
    users = island.map(uuid.uuid4().hex)
    with users.watch(prefix="user/") as below, users.watch() as whole:
        users.put("user/ann", 1)
        users.put("other", 2)
        users.transaction([], [("put", "user/bob", 3), ("put", "users", 4)])
        users.delete_prefix("")
        outcome = [below.next(SOON_S) for _ in range(4)]
        assert [(each.key, each.event[0]) for each in outcome if each] == [
            ("user/ann", "put"),
            ("user/bob", "put"),
            ("user/ann", "deleted"),
            ("user/bob", "deleted"),
        ]
        with pytest.raises(TimedOut):
            below.next(0.05)
        after = whole.next(SOON_S).position  # type: ignore[union-attr]
    crier = island.deploy(uuid.uuid4().hex, Crier)

    async def listen() -> list[Any]:
        keys = []
        async with crier.watch(prefix="") as every_text:
            await crier.cry.remote(None, "a", 5, "b")
            keys += [(await anext(every_text)).key for _ in range(2)]
        async for change in users.watch(prefix="user/", after=after):
            keys.append(change.key)
            if len(keys) == 5:
                return keys
        return []

    assert asyncio.run(listen()) == ["a", "b", "user/bob", "user/ann", "user/bob"]


def test_an_invalid_prefix_is_rejected() -> None:
    client: Any = SimpleNamespace(island="nowhere")
    nobody = paxos_ray.Map(client, "map")
    for wrong in (b"user/", 7, ["user/"], True):
        with pytest.raises(InvalidArgument, match="prefix must be a string"):
            nobody.watch(prefix=wrong)
    for more in ({"key": "user/1"}, {"keys": ["user/1"]}, {"key": "a", "keys": ["b"]}):
        with pytest.raises(InvalidArgument, match="only one of key, keys and prefix"):
            nobody.watch(prefix="user/", **more)
