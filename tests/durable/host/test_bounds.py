"""Large and numerous things neither stop a group of actors, nor grow without limit."""

import asyncio
import os
import sys
from contextlib import suppress
from enum import StrEnum
from functools import reduce
from types import SimpleNamespace

import pytest

import paxos_ray
from paxos_ray import context, query
from paxos_ray.client.response import Response
from paxos_ray.durable import activity
from paxos_ray.durable.calling.pending_calls import Call, PendingCalls
from paxos_ray.durable.data.protocol import NO_RESULT, CallReply, HostResponse
from paxos_ray.durable.host import callers
from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.turns import scheduler, turns
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable import outside
from tests.support.soon import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]


def world():
    return sys.modules["tests.durable.outside"]


class Event(StrEnum):
    ADD = "add"


class Node:
    count = 0

    def add(self):
        self.count += 1
        return self.count

    def descend(self, depth):
        if depth:
            context().actors[f"{context().key}/"].descend(depth - 1)
        else:
            world().notes.append(context().key)

    def later(self, method, *args):
        context().after(1, method, *args)

    def block(self):
        world().event("go").wait(60)

    def grow(self, size):
        self.data = bytes(size)

    def make(self, size):
        return bytes(size)

    @query
    def read(self, size):
        return bytes(size)

    def explode(self, size):
        error = ValueError("with data")
        error.data = bytes(size)
        raise error

    def keep_failing(self):
        context().every(10, self.explode, 0)

    def spread(self, count, target):
        for key in range(count):
            context().actors[key].pass_on.send(target)

    def pass_on(self, target):
        getattr(context().island.actors(target)["sum"], Event.ADD).send()

    def branch(self, *counts):
        for key in range(counts[0]) if counts else ():
            context().actors[key].branch.send(*counts[1:])

    def send_nested(self, depth):
        context().island.map("values").put.send("key", reduce(lambda v, _: [v], range(depth), 0))

    async def nap(self):
        world().notes.append("nap")
        while not world().event("go").is_set():  # noqa: ASYNC110 - the event is of another thread
            await asyncio.sleep(0.05)
        return await context().actors["sum"].add.remote()


@pytest.fixture
def nodes(island):
    return island.actors("nodes", Node, hosts=1)


@pytest.fixture
def few_threads(monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_RUNNING", 8)
    monkeypatch.setattr(scheduler, "RESERVE", 4)


def host_of(island):
    (service,) = island._hosts._services.values()
    return service.host


@pytest.mark.parametrize("depth", [1, 3])
def test_more_turns_than_threads_can_call_other_actors(few_threads, island, nodes, depth):
    for key in range(40):
        nodes[key].later("descend", depth)
        nodes[f"{key}/"].later("add")  # the call waits behind this turn
    island.advance(1)
    assert len(outside.notes) == 40


def test_calls_pass_messages_that_take_all_threads(few_threads, island, nodes, monkeypatch):
    for key in range(20):
        nodes[key].block.send()
    until(lambda: [(h.running, h.ready) for h in nodes.activity().values()] == [(8, 12)])
    assert nodes["other"].add(timeout_s=30) == 1
    monkeypatch.setattr(activity, "STALL_S", 0)
    until(lambda: any("threads are busy" in each.stall for each in nodes.activity().values()))


def test_large_results_arrive_in_bounded_responses(island, nodes, monkeypatch):
    respond = callers.Callers._respond
    waiting = []
    sent = []

    def noting(self, caller):
        before = caller.reply_bytes
        waiting.append(before)
        respond(self, caller)
        sent.append(before - caller.reply_bytes)

    monkeypatch.setattr(callers.Callers, "_respond", noting)
    calls = [nodes[1].read.remote(1 << 20) for _ in range(100)]
    assert sum(len(call.result(60)) for call in calls) == 100 << 20
    assert max(sent) <= callers.RESPONSE_BYTES + (2 << 20)
    assert max(waiting) <= turns.MAX_REPLY_BYTES + (2 << 20)


def test_replies_that_were_received_leave_the_store(island, nodes):
    for call in [nodes[key].make.remote(100_000) for key in range(50)]:
        call.result()
    (caller,) = host_of(island)._callers._callers
    requests = [("replies", caller, slot, 0) for slot in range(SLOTS)]
    until(lambda: len(repr(island._server.query("nodes", "actors.fetch", requests))) < 100_000)


def test_actors_that_wait_for_a_thread_do_not_overrun_the_cache(few_threads, island, monkeypatch):
    nodes = island.actors("nodes", Node, hosts=1, cache_bytes=4 << 20)
    for key in range(100):
        nodes[key].grow(250_000)
        nodes[key].later("block")
    island.kill_hosts()
    set_state = ActorCache.set_state
    sizes = []

    def noting(cache, *arguments):
        set_state(cache, *arguments)
        sizes.append(cache._bytes)

    monkeypatch.setattr(ActorCache, "set_state", noting)
    island._server.advance(1, lambda: None)
    until(lambda: [each.running for each in nodes.activity().values()] == [8])
    for _ in range(30):  # each is a further read of the host
        nodes["other"].read(0)
    assert max(sizes) < 35 << 20  # all of them take 48 MiB
    outside.event("go").set()
    island.advance(0)
    assert not nodes.waiting()


def test_a_method_can_be_named_by_an_enum(island, nodes):
    getattr(nodes["sum"], Event.ADD).send()
    nodes["sum"].later(Event.ADD, timeout_s=30)
    nodes[1].pass_on("nodes", timeout_s=30)
    island.advance(1)
    assert getattr(nodes["sum"], Event.ADD)() == 4


def test_a_message_that_the_store_would_reject_fails_alone(island, nodes):
    hosts = nodes.status().hosts
    nodes[1].send_nested(49)
    with pytest.raises(paxos_ray.InvalidArgument, match="nested"):
        nodes[1].send_nested(50)
    assert nodes.status().hosts == hosts


@pytest.mark.parametrize(
    ("target", "own_limit"), [("nodes", 100), ("others", 100), ("others", 999)]
)
def test_accepted_messages_drain(island, target, own_limit):
    nodes = island.actors("nodes", Node, hosts=1, max_waiting=own_limit, attempts=1)
    others = island.actors("others", Node, hosts=1, max_waiting=10)
    others["sum"].block.send()
    others["first"].spread(30, "others")
    nodes["first"].spread(300, target)
    until(lambda: sum(h.methods.get("pass_on", [0])[0] for h in nodes.activity().values()) >= 300)
    outside.event("go").set()
    island.advance(600_000)
    assert not nodes.dead()
    assert nodes["sum"].add() + others["sum"].add() == 332


@pytest.mark.parametrize("spare", [20_000, 0])
def test_handlers_can_branch_out_within_a_limit(island, monkeypatch, spare):
    monkeypatch.setattr("paxos_ray.durable.context.SPARE_MESSAGES", spare)
    nodes = island.actors("nodes", Node, hosts=1, max_waiting=100, attempts=1)
    nodes["first"].branch(300, 2, 2)
    island.advance(0)
    assert bool(nodes.dead()) == (not spare)


def test_a_large_exception_arrives_as_its_message(nodes):
    with pytest.raises(paxos_ray.OperationFailed, match="ValueError: with data"):
        nodes[1].explode(20 << 20)


@pytest.mark.parametrize(("level", "dead"), [(LEVEL, 5), (LEVEL + 1, 30)])
def test_a_timer_that_always_fails_leaves_space(island, monkeypatch, level, dead):
    monkeypatch.setattr(Feature, "LONG_TURNS", level)
    nodes = island.actors("nodes", Node, hosts=1, max_waiting=10, attempts=1)
    nodes[1].keep_failing()
    island.advance(300)
    assert nodes.status().dead == dead


@pytest.mark.skipif(sys.platform != "linux", reason="it counts the files in /proc")
def test_waiting_coroutines_take_no_files(nodes):
    before = len(os.listdir("/proc/self/fd"))
    calls = [nodes[key].nap.remote() for key in range(100)]
    until(lambda: len(outside.notes) == 100)
    assert len(os.listdir("/proc/self/fd")) < before + 50
    outside.event("go").set()
    assert sorted(call.result(60) for call in calls) == list(range(1, 101))


def test_a_caller_gets_a_response_from_a_host_that_is_always_late():
    events = []
    now = 0
    response = Response()
    reply = CallReply(slot=slot_of("sa"), number=1, reply=NO_RESULT)
    answer = HostResponse(serial=1, replies=[reply], moved=[], session_has_ended=False)
    island = SimpleNamespace(
        write=lambda _, size, done: events.append((now, done, None)),
        read=lambda _, done: events.append((now, done, ["host"] * SLOTS)),
    )

    def exchange(host, request, done):
        events.append((now + 30, done, answer))

    calls = PendingCalls("nodes", island, exchange, lambda: "id", Response.set_result)
    calls.add(Call("sa", "add", b"", response))
    for now in range(100):
        calls.flush(now)
        for _, done, result in [event for event in events if event[0] == now]:
            done(result, None)
    assert response.done()


def test_long_turns_do_not_take_the_capacity_for_nested_calls(few_threads, nodes):
    for key in range(7):
        nodes[f"long {key}"].block.send()
    until(lambda: [each.running for each in nodes.activity().values()] == [7])
    nodes[1].descend(6, timeout_s=30)


def test_passing_on_does_not_overfill_another_group(island):
    nodes, others = (island.actors(n, Node, hosts=1, max_waiting=2) for n in ("nodes", "others"))
    others["sum"].block.send()
    for key in range(100):
        with suppress(paxos_ray.TooManyMessages):
            nodes[key].pass_on.send("others")
        island._server.advance(1_000, lambda: None)
        nodes[key].add()
    assert others.waiting() < 15
