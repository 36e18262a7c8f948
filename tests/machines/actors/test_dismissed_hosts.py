"""Hosts are replaced without new code."""

import pytest

from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.group import Host, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


@pytest.fixture
def store() -> Store:
    return Store(Shop(ScriptedLog())).start(2)


def test_dismissed_hosts_serve_until_their_successors_have_joined(store: Store) -> None:
    for _ in range(2):
        store.change("dismiss", ["h-1", "h-2", "unknown"])
    assert store.hosts() == {
        "h-1": Host(version=1, slots=64),
        "h-2": Host(version=1, slots=64),
        "h-3": Host(version=1, slots=0),
    }
    copy = Replica()
    copy.restore(store.shop.replica.snapshot())
    assert copy.query("carts", "actors.summary", ()) == store.ask("summary")
    store.change("join", "h-3", 1, "node", 1)
    assert store.hosts()["h-2"] == Host(version=1, slots=64), (
        "it keeps its slots until it releases them"
    )
    store.move_slots()
    assert not store.ask("summary")["settled"]
    store.join("h-4")
    assert store.hosts() == {"h-3": Host(version=1, slots=64), "h-4": Host(version=1, slots=64)}
    assert store.ask("summary")["settled"]
    assert not store.ask("summary")["dismissed"]


def test_only_one_outdated_host_is_evicted_at_a_time(store: Store) -> None:
    store.change("dismiss", ["h-2"])
    store.change("evict", "h-3", "h-1")  # it is not outdated yet
    store.change("dismiss", ["h-1"])
    for old in ("h-2", "h-1"):
        store.change("evict", "h-3", old)
    store.change("make_room", "h-3")
    store.move_slots()
    assert store.hosts() == {
        "h-1": Host(version=1, slots=128),
        "h-3": Host(version=1, slots=0),
        "h-4": Host(version=1, slots=0),
    }
    store.change("evict", "h-3", "h-1")
    store.move_slots()
    assert store.hosts()["h-1"] == Host(version=1, slots=128)


def test_the_only_host_with_new_code_keeps_its_slots_when_it_is_dismissed(store: Store) -> None:
    store.deploy(2, replaces=1)
    store.join("h-3")
    store.change("dismiss", ["h-3"])
    store.move_slots()
    assert all(store.ask("routes"))


@pytest.fixture
def upgraded() -> Store:
    """The level has just risen. `h-1` runs the earlier release, and `h-2` runs this one."""
    store = Store(Shop(ScriptedLog()), OLDEST_SERVED).start(2)
    store.shop.log.append(encode_raise(LEVEL, ()))
    assert store.change("join", "h-2", 1, "node", 1)
    assert store.ask("summary")["settled"]
    return store


def test_a_host_of_an_earlier_release_takes_over_no_slots(upgraded: Store) -> None:
    copy = upgraded.shop.twin()
    upgraded.change("remove", "h-2")
    copy.apply(upgraded.shop.log.entries[-1])
    assert copy.digests() == upgraded.shop.replica.digests()
    upgraded.move_slots()
    assert upgraded.hosts()["h-1"].slots == 64
    upgraded.join("h-3")
    assert all(upgraded.ask("routes"))
    upgraded.join("h-4")
    assert upgraded.hosts() == {"h-3": Host(version=1, slots=64), "h-4": Host(version=1, slots=64)}


def test_a_host_of_an_earlier_release_is_not_left_as_the_only_one(upgraded: Store) -> None:
    upgraded.change("scale", 1)
    upgraded.move_slots()
    assert upgraded.hosts()["h-2"].slots == 128


def test_a_host_that_has_joined_again_takes_over_slots(upgraded: Store) -> None:
    upgraded.change("remove", "h-1")
    upgraded.move_slots()
    assert upgraded.hosts() == {"h-2": Host(version=1, slots=128), "h-3": Host(version=1, slots=0)}
