"""A replica that is held has no hosts, fires no timers and delivers no messages."""

import json
import pickle
from typing import Any

import pytest

import paxos_ray
from paxos_ray.core import Entry, Position
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import ClassNeeded, UnknownMethod
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import (
    REGISTRY,
    encode_batch,
    encode_clock,
    encode_raise,
    encode_runs,
)
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.group import NAME, WALL_MS, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.released.states import FILES, pass_time, read

RELEASE = REGISTRY, "release", ()


@paxos_ray.replicated
class Bell:
    def __init__(self) -> None:
        self.rings = 0
        paxos_ray.context().every(100, "ring")

    def ring(self) -> None:
        self.rings += 1

    def count_visit(self) -> None:
        context: Any = paxos_ray.context()
        context.orders.send(("visits", "increment", (10,)), 0, 8)

    @paxos_ray.query
    def rung(self) -> int:
        return self.rings


@paxos_ray.replicated
class Alarm:
    def __init__(self) -> None:
        self.is_set = True

    def due(self) -> int | None:
        return 100 if self.is_set else None

    def tick(self) -> None:
        self.is_set = False

    @paxos_ray.query
    def has_rung(self) -> bool:
        return not self.is_set


@pytest.fixture
def store() -> Store:
    """A replica that is held, with timers and messages of all kinds."""
    store = Store(Shop(ScriptedLog()))
    shop = store.shop
    shop.log.append(encode_clock(WALL_MS, bytes(16)))
    shop.send(("visits", "increment", (0,)))
    assert shop.replica.pending() == []
    shop.deploy(Bell, name="bell")
    shop.deploy(Alarm, name="alarm")
    store.fill()
    assert shop.replica.pending() == ["alarm", "bell", NAME, "missing", "visits"]
    shop.replica.hold()
    return store


def effects(store: Store) -> tuple[int, bool, int, int]:
    shop = store.shop
    visits, mail = shop.replica.query("visits", "value"), store.ask("inspect", "sann")["messages"]
    return shop.ask("rung", name="bell"), shop.ask("has_rung", name="alarm"), visits, len(mail)


@pytest.mark.parametrize("is_copied", [False, True])
def test_nothing_happens_until_the_release(store: Store, is_copied: bool) -> None:
    shop = store.shop
    shop.call("count_visit", name="bell")
    shop.send((REGISTRY, "messages.post", ("visits", "increment", (100,), 0, 8)))
    store.post(b"new")
    if is_copied:
        shop.log.replica = shop.twin()
    store.wait(5_000)
    assert effects(store) == (0, False, 0, 4)
    assert (store.hosts(), set(store.ask("routes"))) == ({}, {""})
    assert shop.replica.due() == shop.session_deadline, "the leader has no entry to append"

    assert [value_of(reply) for reply in shop.send(RELEASE, RELEASE)] == [True, False]
    assert shop.replica.due() <= shop.log.stamp
    store.wait(0)
    assert effects(store) == (1, True, 111, 6)
    for host in store.hosts():
        store.join(host)
    assert store.ask("summary")["settled"]
    assert not shop.twin().is_held


def test_changes_that_need_hosts_are_rejected(store: Store) -> None:
    for change in (("register", "d"), ("scale", 3), ("release", "h-1", [0])):
        with pytest.raises(paxos_ray.IslandHeld, match="inspect"):
            store.change(*change)
    deployment = {"class": "Cart", "methods": {}, "max_waiting": 1}
    for name, replaces in ((NAME, 2), ("others", 0)):
        (reply,) = store.shop.send((name, "actors.deploy", ("o", replaces, deployment, 1)))
        with pytest.raises(paxos_ray.IslandHeld):
            value_of(reply)
    assert store.change("revive") == 1
    groups = store.shop.replica.query(REGISTRY, "actors")
    assert {name: group["hosts"] for name, group in groups.items()} == {NAME: []}


def test_the_hold_is_part_of_the_digest() -> None:
    free, held = (Store(Shop(ScriptedLog())).shop.replica for _ in range(2))
    held.hold()
    assert free.digest() != held.digest()


def test_an_earlier_level_does_not_know_the_release() -> None:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(Feature.HOLD - 1, ()))
    with pytest.raises(UnknownMethod, match="no method 'release'"):
        value_of(*shop.send(RELEASE))


def test_another_python_can_repeat_the_log_only_up_to_the_release(store: Store) -> None:
    shop = store.shop
    shop.log.append(encode_runs("3.0"))
    snapshot = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    snapshot["objects"]["object"]["bell"]["python"] = "3.0"
    replica = Replica()
    replica.restore(snapshot)
    store.wait(5_000)
    replica.check(shop.log.entries)
    body = encode_batch(shop.session, shop.sequence, 0, [RELEASE])
    with pytest.raises(ClassNeeded):
        replica.check([Entry(Position(2, 1), replica.applied, shop.log.stamp, body)])


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_the_states_of_earlier_releases_can_be_held(path: Any) -> None:
    states = json.loads(path.read_text())
    for name in [name for name in ("timers", "actors") if name in states]:
        replica = read(states[name])
        replica.hold()
        before = replica.digests()
        assert replica.pending() and replica.level >= Feature.HOLD
        pass_time(replica)
        assert {**replica.digests(), "": None} == {**before, "": None}
