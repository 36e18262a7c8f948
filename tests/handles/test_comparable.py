"""Handles compare by what they refer to, except where that would change an earlier result."""

import cloudpickle
import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.durable.workflows import journal
from paxos_ray.machines.level import Feature
from tests.support.soon import SOON_S


class Topic:
    def __init__(self):
        self.listeners = []
        self.prices = {}

    def toggle(self, listener):
        if listener in self.listeners:
            self.listeners.remove(listener)
        else:
            self.listeners.append(listener)
        return len(self.listeners)

    def offer(self, listener):
        self.prices[listener] = 1
        return len(self.prices)

    def count(self):
        return len(self.prices)


@paxos_ray.replicated
class Board(Topic):
    pass


class Judge:
    @paxos_ray.workflow
    async def compare(self):
        judge = paxos_ray.context().actors[1]
        return judge.compare == judge.compare


@pytest.fixture
def island():
    with testing.island(reload=True) as island:
        yield island


def handles_of(island):
    topics = island.actors("topics", Topic, hosts=1)
    board = island.deploy("board", Board)
    return [
        *(topics, topics.create, topics[1], topics[1].toggle, topics[2].toggle, topics[1].offer),
        *(board, board.toggle, board.offer, island.counter("c"), island.counter("c").increment),
        *(island.map("a"), island.map("b"), island.map("a").get, island.set("a")),
        island.large_map("a"),
        topics.create.options(idempotency_key="k"),
        topics[1].toggle.options(idempotency_key="k"),
        topics[1].toggle.options(delay_ms=5),
        topics[1].toggle.options(tenant="acme", tags={"a": "b"}),
    ]


def test_a_handle_equals_only_those_with_the_same_target_and_options(island):
    handles = handles_of(island)
    for copies in (handles_of(island), cloudpickle.loads(cloudpickle.dumps(handles))):
        assert [copies.index(handle) for handle in handles] == list(range(len(handles)))
        assert list(map(hash, copies)) == list(map(hash, handles))
    with testing.island("other") as other:
        assert set(handles).isdisjoint(handles_of(other))


def test_an_actor_and_an_object_recognize_a_stored_handle(island):
    for topic in (island.actors("topics", Topic, hosts=1)[1], island.deploy("board", Board)):
        listeners = island.counter("c").increment, island.map("a"), island.counter("c").increment
        assert list(map(topic.toggle, listeners)) == [1, 2, 1]


def test_an_entry_from_before_the_level_is_applied_as_it_was(monkeypatch):
    monkeypatch.setattr("paxos_ray.testing.local.server.LEVEL", Feature.EQUAL_HANDLES - 1)
    with testing.island(reload=True) as island:
        board = island.deploy("board", Board)
        assert [board.offer(island.map("a")) for _ in range(3)] == [1, 2, 3]


def test_a_state_with_equal_keys_from_an_earlier_release_loads_whole(island, monkeypatch):
    topic = island.actors("topics", Topic, hosts=1)[1]
    with monkeypatch.context() as patch:
        patch.setattr("paxos_ray.handles.identified._compares_by_identity", lambda: True)
        assert [topic.offer(island.map("a")) for _ in range(2)] == [1, 2]
    island.kill_hosts()
    assert topic.count() == 2


@pytest.mark.parametrize("earlier", [0, 1])
def test_a_run_keeps_the_rule_that_it_started_with(island, monkeypatch, earlier):
    monkeypatch.setattr(journal, "VERSION", journal.Version.EQUAL_HANDLES - earlier)
    run = island.actors("judges", Judge, hosts=1)[0].compare.start()
    assert run.result(SOON_S) is not bool(earlier)
