"""A call that waits behind a run holds up nothing else of its process, and keeps its place."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.durable.calling import host_calls, pending_calls
from paxos_ray.durable.data.protocol import PROBE
from paxos_ray.durable.host import callers
from paxos_ray.machines.actors.schema.answers import RepliesPage
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.receipts import NO_RECEIPT, RECEIPT_NUMBER
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

SLOT = slot_of("sa")
NEIGHBOUR = next(str(n) for n in count() if slot_of(f"s{n}") == SLOT)


class Order:
    def __init__(self):
        self.log = []

    def add(self, entry, ballast=b""):
        self.log.append(entry)
        return len(self.log)

    @paxos_ray.query
    def read(self):
        return self.log

    @paxos_ray.workflow
    async def approve(self):
        await paxos_ray.context().receive("go")

    @paxos_ray.workflow
    async def ship(self, entry):
        self.log.append(entry)


@pytest.fixture
def island(monkeypatch):
    monkeypatch.setattr(host_calls, "NOTE_INTERVAL_S", 0.02)
    with testing.island(limits=paxos_ray.Limits(client_bytes=1 << 20)) as made:
        yield made


@pytest.fixture
def orders(island):
    return island.actors("orders", Order, hosts=1)


@pytest.fixture
def approval(orders):
    run = orders["a"].approve.start()
    reaches(run, "waiting")
    return run


def calls_of(island):
    return island._client.callers["orders"]._calls


def stored_replies(island):
    request = "replies", calls_of(island)._calls.caller, SLOT, 0
    (page,) = island._server.query("orders", "actors.fetch", [request])
    return [number for commit in RepliesPage.parse(page).commits for number in commit.numbers]


def time_out(method, pool):
    with pytest.raises(paxos_ray.TimedOut):
        method("call", timeout_s=0.02)


def cancel(method, pool):
    async def request():
        response = await method.submit("call")
        async with asyncio.timeout(0.01):
            await response

    with pytest.raises(TimeoutError):
        asyncio.run(request())


def keep_waiting(method, pool):
    pool.submit(method.remote("call").result, SOON_S)


@contextmanager
def cut_off(island, monkeypatch):
    """A context in which a client sends nothing to hosts."""
    with monkeypatch.context() as patch:
        patch.setattr(calls_of(island), "flush", lambda *_: None)
        yield


def act_as_release_0_13(monkeypatch):
    monkeypatch.setattr(callers, "PROBE_KNOWN", PROBE)
    monkeypatch.setattr(callers.Callers, "_take_note", lambda *_: None)
    monkeypatch.setattr(callers, "_take_receipt", lambda *_: None)


@pytest.mark.parametrize("call", [time_out, cancel, keep_waiting])
def test_other_requests_complete_and_keep_their_order(island, orders, approval, call):
    order = orders["a"]
    with ThreadPoolExecutor() as pool:
        call(order.add, pool)
        unwanted = order.ship.start.remote("unwanted")
        assert order.read(timeout_s=SOON_S) == []
        assert unwanted.result(SOON_S).cancel()
        order.add.send("message")
        order.add.remote("second call")
        run = order.ship.start("run")
        approval.signal("go")
        run.result(SOON_S)
    assert order.read() == ["call", "message", "second call", "run"]
    assert not orders.waiting()
    until(lambda: island._client.flow_control.backlog[:2] == (0, 0))


@pytest.mark.parametrize("returns", [True, False])
def test_a_new_host_waits_for_the_calls_while_their_session_lasts(
    island, orders, approval, monkeypatch, returns
):
    server = island.another_client()
    order = server.actors("orders")["a"]
    for number in (0, 2):
        order.add.remote(number)
        order.add.send.remote(number + 1).result(SOON_S)
    order.read()
    orders[NEIGHBOUR].add("its commit follows the confirmations of the kept calls")
    with cut_off(server, monkeypatch):
        island.kill_hosts()
        approval.signal("go")
        approval.result(SOON_S)
        last = orders["a"].add.remote(4)
        orders[NEIGHBOUR].add("later")
        assert not last.done()
        if not returns:
            server.end_session()
            last.result(SOON_S)
    assert orders["a"].read(timeout_s=SOON_S) == [0, 1, 2, 3, 4]


def test_a_forced_deletion_fails_the_calls_that_messages_have_passed(orders, approval):
    call = orders["a"].add.remote("call")
    orders["a"].add.send.remote("message").result(SOON_S)
    orders.delete("a", force=True)
    with pytest.raises(paxos_ray.TurnCancelled):
        call.result(SOON_S)
    assert orders["a"].add("new") == 1
    assert not orders.waiting()


@pytest.mark.parametrize("is_next_host_old", [False, True])
def test_replies_of_other_actors_do_not_pile_up(
    island, orders, approval, monkeypatch, is_next_host_old
):
    call = orders["a"].add.remote("call")
    for number in range(50):
        orders[NEIGHBOUR].add(number)
    until(lambda: stored_replies(island) == [RECEIPT_NUMBER])
    assert len(calls_of(island)._calls.streams[SLOT].calls) == 1
    if is_next_host_old:
        act_as_release_0_13(monkeypatch)
    island.kill_hosts()
    assert orders[NEIGHBOUR].add("last", timeout_s=SOON_S) == 51
    approval.signal("go")
    assert call.result(SOON_S) == 1


def test_a_new_host_ignores_a_late_copy_of_a_call_whose_reply_was_dropped(
    island, orders, approval, monkeypatch
):
    server = island.another_client()
    server.actors("orders")["a"].add.remote("call")
    server.actors("orders")[NEIGHBOUR].add("once")
    until(lambda: stored_replies(server) == [RECEIPT_NUMBER])
    calls = calls_of(server)
    stream = calls._calls.streams[SLOT]
    copy = pending_calls.Call(f"s{NEIGHBOUR}", "add", stream.calls[1].payload, paxos_ray.Response())
    with cut_off(server, monkeypatch):
        island.kill_hosts()
        stream.calls[2] = copy
        stream.receipt = NO_RECEIPT
    assert server.actors("orders")[NEIGHBOUR].read(timeout_s=SOON_S) == ["once"]


def test_a_message_waits_if_a_host_could_not_keep_its_order(island, orders, approval, monkeypatch):
    act_as_release_0_13(monkeypatch)
    orders["a"].add.remote("call")
    message = orders["a"].add.send.remote("message")
    with pytest.raises(paxos_ray.TimedOut):
        message.result(0.3)
    approval.signal("go")
    message.result(SOON_S)
    assert orders["a"].read() == ["call", "message"]


def test_thousands_of_abandoned_calls_stop_only_the_changes_of_their_actor(
    island, orders, approval
):
    add = orders["a"].add.options(overload="raise")
    made = []

    def is_actor_overloaded():
        try:
            while True:
                made.append(add.remote(0, bytes(200)))
        except paxos_ray.Overloaded as error:
            return "waiting behind runs" in str(error)

    until(is_actor_overloaded)
    assert 1_500 < len(made) < 6_000
    with pytest.raises(paxos_ray.Overloaded, match="waiting behind runs"):
        asyncio.run(add.submit(0))
    assert orders[NEIGHBOUR].add(0, timeout_s=SOON_S) == 1
    assert orders["a"].read(timeout_s=SOON_S) == []
    orders["a"].ship.start("run")
    approval.signal("go")
    assert orders["a"].add("last", timeout_s=SOON_S) == len(made) + 2
    until(lambda: island._client.flow_control.backlog[:2] == (0, 0))


def test_a_check_of_new_code_passes_over_placeholders(orders, approval):
    orders["a"].add.remote("call")
    orders["a"].ship.start("run")
    assert paxos_ray.check_runs(orders, Order).calls == []
