"""Calls take and return values too large for the log, and store only what a retry needs."""

import asyncio
import random
import threading
from itertools import count

import pytest

import paxos_ray
from paxos_ray import context, query, step, testing, workflow
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.durable.calling import large_values, shares
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.data import pieces
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.local.server import CompletedCall
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.replica import idempotency
from paxos_ray.testing.local import server
from tests.durable import outside
from tests.durable.ballast import SIZE
from tests.durable.shops import TWO_DAYS
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

LARGE = random.Random(0).randbytes(SIZE)


class Depot:
    def __init__(self, first=b""):
        self.calls = 0
        self.first = len(first)

    def echo(self, value):
        self.calls += 1
        return value

    def take(self, value):
        self.calls += 1
        return len(value)

    def make(self, size):
        self.calls += 1
        return bytearray([self.calls]) * size

    def spoil(self, size):
        self.calls = threading.Lock()
        return bytes(size)

    def relay(self, size):
        from tests.durable import outside

        result = context().actors["b"].echo(bytes(size))
        outside.hold("relayed")
        return len(result)

    @workflow
    async def relay_in_step(self, size):
        def relay():
            from tests.durable import outside

            result = other.echo(bytes(size))
            outside.hold("relayed")
            return len(result)

        other = context().actors["b"]
        return await step(relay)

    @workflow
    async def wait(self):
        await context().receive("go")

    @query(live=True)
    def live(self, value):
        return value

    @query
    def count(self):
        return self.calls, self.first

    @query
    def mirror(self, value):
        return value

    @query(waits=False)
    def noise(self, size):
        import os

        return os.urandom(8) * (size // 8)


@pytest.fixture
def depots(island):
    return island.actors("depots", Depot, hosts=1)


def keys_of(island):
    return [key for keys in referenced_values(island._client).values() for key in keys]


def settles_at(island, keys):
    until(lambda: len(keys_of(island)) == keys)


class Network:
    """Lets `fate` decide what happens to each request from a program to a host."""

    def __init__(self, monkeypatch):
        self.fate = lambda request, send, done: send(done)
        self.pieces = 0
        exchange = ActorCaller._exchange

        def intercept(caller, host, request, done):
            self.pieces += has_piece(request)
            self.fate(request, lambda then: exchange(caller, host, request, then), done)

        monkeypatch.setattr(ActorCaller, "_exchange", intercept)

    def stall(self):
        """Drop the pieces from now on, and deliver the rest of each request."""

        def fate(request, send, done):
            for part in request.parts:
                part.calls[:] = [call for call in part.calls if call.method != pieces.PIECE]
            send(done)

        self.pieces, self.fate = 0, fate

    def repair(self):
        self.fate = lambda request, send, done: send(done)


def has_piece(request):
    return any(call.method == pieces.PIECE for part in request.parts for call in part.calls)


@pytest.fixture
def network(monkeypatch):
    return Network(monkeypatch)


def test_arguments_and_the_result_of_a_query_are_not_stored(island, depots, monkeypatch):
    monkeypatch.setattr(island._client.link.value_stores, "keep", None)
    ann = depots.create("a", LARGE)

    async def submit():
        return await (await ann.take.submit(value=LARGE))

    assert ann.take(LARGE) == asyncio.run(submit()) == SIZE
    assert ann.mirror(LARGE) == LARGE
    assert len(ann.noise(SIZE)) == SIZE
    assert ann.count() == (2, SIZE)


def test_a_reply_is_stored_until_it_is_confirmed(island, depots, monkeypatch):
    monkeypatch.setattr(island._client.link.value_stores, "read", None)  # the host has a copy
    assert depots["a"].echo(LARGE) == LARGE
    settles_at(island, 0)


def test_a_call_behind_a_run_keeps_no_other_reply_stored(island, depots):
    ann = depots["a"]
    neighbor = next(depots[n] for n in count() if slot_of(encode_key(n)) == slot_of("sa"))
    run = ann.wait.start()
    waiting = ann.take.remote(LARGE)
    assert ann.live(LARGE) == neighbor.echo(LARGE) == LARGE
    settles_at(island, 0)
    run.signal("go")
    assert waiting.result(SOON_S) == SIZE


def test_more_replies_than_a_host_buffers_all_arrive(depots):
    responses = [depots[n % 2].noise.remote(2 * SIZE) for n in range(6)]
    assert [len(response.result(SOON_S)) for response in responses] == [2 * SIZE] * 6


def test_below_their_feature_level_large_calls_are_rejected(monkeypatch):
    monkeypatch.setattr(server, "LEVEL", 22)
    with testing.island() as island:
        ann = island.actors("depots", Depot)["a"]
        with pytest.raises(paxos_ray.UpgradeNeeded):
            ann.take(LARGE)
        with pytest.raises(paxos_ray.TooLarge, match="its result"):
            ann.make(SIZE)
        assert ann.count() == (0, 0)


def test_a_caller_that_takes_a_workflow_for_a_method_starts_no_run(depots, monkeypatch):
    monkeypatch.setattr(ActorMethod, "_starts_run", lambda _: False)
    with pytest.raises(paxos_ray.TooLarge, match="now a workflow"):
        depots["a"].relay_in_step(LARGE)


def test_calls_and_messages_keep_their_order(depots):
    ann = depots["a"]
    first = ann.make.remote(SIZE)
    ann.take.remote(LARGE)
    ann.take.send(b"")
    assert ann.make(1) == b"\4"
    assert first.result(SOON_S) == b"\1" * SIZE


@pytest.mark.parametrize(("method", "argument"), [("take", LARGE), ("make", SIZE)], ids=["up", ""])
def test_a_new_host_completes_a_transfer(network, island, depots, method, argument):
    network.stall()
    response = getattr(depots["a"], method).remote(argument)
    until(lambda: network.pieces)
    settles_at(island, int(method == "make"))
    restore(island)
    island.kill_hosts()
    network.repair()
    assert response.result(SOON_S) == (SIZE if method == "take" else b"\1" * SIZE)
    assert depots["a"].count() == (1, 0)
    settles_at(island, 0)


def test_the_pieces_of_two_runs_of_a_query_are_not_mixed(network, island, depots):
    deliver = network.fate
    network.fate = lambda *sent: network.stall() if network.pieces == 2 else deliver(*sent)
    stall, stalled = network.stall, threading.Event()
    network.stall = lambda: (stall(), stalled.set())
    response = depots["a"].noise.remote(SIZE)
    assert stalled.wait(SOON_S)
    island.kill_hosts()
    network.repair()
    result = response.result(SOON_S)
    assert result == result[:8] * (SIZE // 8)


@pytest.mark.parametrize("seed", range(3))
def test_transfers_survive_lost_and_late_messages(network, island, depots, monkeypatch, seed):
    monkeypatch.setattr(pieces, "MAX_WHOLE_BYTES", 1_000)
    monkeypatch.setattr(pieces, "PIECE_BYTES", 700)
    chance, loop = random.Random(seed), shared_loop()

    def fate(request, send, done):
        roll = chance.random()
        if roll < 0.04:
            loop.call_soon(done, None, ProcessLost("the request was lost"))
        elif roll < 0.08:
            send(lambda *_: done(None, ProcessLost("the response was lost")))
        elif roll < 0.15:
            loop.call_later(0.003, send, done)
        else:
            send(done)

    network.fate = fate
    values = [random.Random(n).randbytes(n * 233) for n in range(24)]
    responses = [depots[n % 3].echo.remote(value) for n, value in enumerate(values)]
    assert [response.result(SOON_S) for response in responses] == values
    assert [depots[n].count() for n in range(3)] == [(8, 0)] * 3


@pytest.mark.parametrize("method", ["take", "noise"])
def test_a_transfer_holds_up_no_other_call(network, island, depots, method):
    size = 20 << 20  # more than a host buffers for a caller
    island._client.flow_control.set_limit(1 << 20)
    network.stall()
    response = getattr(depots["a"], method).remote(bytes(size) if method == "take" else size)
    depots["a"].take.send.remote(b"")
    until(lambda: network.pieces)
    assert depots["b"].take.options(overload="raise").remote(b"ab").result(SOON_S) == 2
    assert island.counter("other").increment.options(overload="raise")() == 1
    assert island.another_client().actors("depots")["a"].take(b"", timeout_s=SOON_S) == 0
    assert not response.done()


def test_pending_large_calls_are_limited(network, island, monkeypatch):
    monkeypatch.setattr(shares, "MAX_PENDING_BYTES", SIZE)
    take = island.actors("depots", Depot, hosts=1)["a"].take.options(overload="raise")
    network.stall()
    first = take.remote(LARGE)
    with pytest.raises(paxos_ray.Overloaded):
        take.remote(LARGE)
    until(lambda: network.pieces)
    island.kill_hosts()
    network.repair()
    assert first.result(SOON_S) == take.options(overload="wait")(LARGE) == SIZE


@pytest.mark.parametrize("end", ["expire", "erase", "retire"])
def test_a_key_keeps_its_result(island, depots, monkeypatch, end):
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", SIZE)
    echo = depots["a"].echo.options(idempotency_key="once")
    assert echo(LARGE) == LARGE
    settles_at(island, 1)
    restore(island)
    island.kill_hosts()
    assert echo(value=LARGE) == LARGE
    with pytest.raises(paxos_ray.IdempotencyConflict):
        echo(LARGE[:-1] + b"?")
    assert depots["a"].make.options(idempotency_key="another")(1) == b"\2"
    settles_at(island, 1)
    ends = {
        "expire": lambda: island.advance(TWO_DAYS),
        "erase": lambda: depots.erase("a"),
        "retire": lambda: island.retire("depots"),
    }
    ends[end]()
    settles_at(island, 0)


@pytest.mark.parametrize("end", ["session", "retire"])
def test_an_unconfirmed_reply_goes_with_its_caller(network, island, depots, end):
    network.stall()
    depots["a"].make.remote(SIZE)
    until(lambda: network.pieces)
    settles_at(island, 1)
    island.end_session() if end == "session" else island.retire("depots")
    settles_at(island, 0)


def test_a_stored_result_counts_toward_the_quota(island, depots):
    island.set_quota(SIZE // 2)
    depots["a"].make.options(idempotency_key="once")(SIZE)
    settles_at(island, 1)
    island.advance(0)
    with pytest.raises(paxos_ray.IslandFull):
        island.map("other").put("a", 1)
    island.advance(TWO_DAYS)
    island.map("other").put("a", 1)


@pytest.mark.parametrize("method", ["relay", "relay_in_step"])
def test_a_method_or_step_that_runs_again_gets_the_same_result(island, depots, method):
    response = getattr(depots["a"], method).remote(SIZE)
    outside.wait("relayed")
    island.kill_hosts()
    outside.release("relayed")
    assert response.result(SOON_S) == SIZE
    assert depots["b"].count() == (1, 0)
    depots["a"].take(b"")  # confirms the reply, so the method cannot run again
    island.advance(TWO_DAYS)
    settles_at(island, 0)


def test_a_call_that_fails_changes_nothing(island, depots, monkeypatch):
    ann = depots["a"]
    with pytest.raises(paxos_ray.CannotSnapshot):
        ann.spoil(SIZE)
    with pytest.raises(paxos_ray.TooLarge, match="Call the method instead"):
        ann.take.send(LARGE)
    full = CompletedCall(None, paxos_ray.StorageError("disk", "it is full"))
    stores = island._client.link.value_stores
    monkeypatch.setattr(stores, "keep", lambda ids, *_: dict.fromkeys(ids, full))
    with pytest.raises(paxos_ray.OperationFailed, match="free up disk space"):
        ann.make(SIZE)
    monkeypatch.setattr(large_values, "LARGE_BYTES", SIZE)
    for argument in (LARGE, LARGE + b"!", [range(1), LARGE]):
        with pytest.raises(paxos_ray.TooLarge, match=r"arguments of take.*files"):
            ann.take(argument)
    with pytest.raises(paxos_ray.TooLarge, match=r"undone: its result.*files"):
        ann.make(SIZE)
    assert ann.count() == (0, 0)
    settles_at(island, 0)
