"""Both kinds of waiters, and the calls of the store, with a client that responds as it is told."""

import asyncio
import threading
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from paxos_ray.client import feature_level
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import CALL_BYTES, FlowControl
from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import Repeatable
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.level import Feature
from paxos_ray.wire.errors import OutcomeUnknown, Overloaded, TimedOut, UpgradeNeeded
from tests.durable.calling.copies import private_copy
from tests.support.soon import SOON_S, until

port = private_copy("port")
waiters = private_copy("waiters")
Blocking, Waiter, finish = waiters.Blocking, waiters.Waiter, waiters.finish

QUERY = query_of("group", Store.backlog)
CHANGE = change_of("group", Store.free_keys, [])  # it needs `Feature.WORKFLOWS`


def answered(value):
    response = Response()
    response.set_result(value)
    return response


@pytest.fixture
def client(monkeypatch):
    """Its island has the level of workflows."""

    def require(client, level, limit_s=None):
        if level > client.level:
            raise UpgradeNeeded(str(level))

    levels = SimpleNamespace(
        require=require,
        require_async=AsyncMock(side_effect=require),
        MAX_LOOP_BLOCK_S=feature_level.MAX_LOOP_BLOCK_S,
    )
    for module in (port, waiters):
        monkeypatch.setattr(module, "feature_level", levels)
    client = Mock(level=Feature.WORKFLOWS, flow_control=FlowControl(1))
    for name in ("read", "write"):
        setattr(client, name, Mock(return_value=answered(name)))
        setattr(client, f"{name}_async", AsyncMock(return_value=answered(name)))
    return client


@pytest.fixture(params=[Waiter, Blocking])
def waiter(request, client):
    return request.param(client)


@pytest.fixture
def run(waiter):
    return finish if isinstance(waiter, Blocking) else asyncio.run


def test_a_change_is_sent_only_if_the_island_has_its_level(waiter, run, client):
    assert (run(waiter.ask(QUERY)), run(waiter.write(CHANGE))) == ("read", "write")
    client.level -= 1
    with pytest.raises(UpgradeNeeded):
        run(waiter.write(CHANGE))
    assert client.write.call_count + client.write_async.call_count == 1


def test_each_wait_has_its_limit(waiter, run, client):
    client.read.return_value = client.read_async.return_value = Response()
    with pytest.raises(TimedOut, match=r"0\.001 s; the call continues"):
        run(waiter.reader("group", 0.001)(Store.backlog))
    run(waiter.wait_for_capacity(5, 0))
    assert client.flow_control.weight == 5
    with pytest.raises(Overloaded):
        run(waiter.wait_for_capacity(5, 0))


def test_it_sleeps_and_resolves_references(waiter, run, client, monkeypatch):
    sleep = Mock()
    monkeypatch.setattr(waiters, "blocking", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(waiters, "asyncio", SimpleNamespace(sleep=AsyncMock(side_effect=sleep)))
    run(waiter.sleep(7))
    sleep.assert_called_once_with(7)
    references = client.link.references
    references.resolved = lambda *given: given
    references.resolved_async = AsyncMock(side_effect=references.resolved)
    assert run(waiter.resolve(((1,), {}), 3)) == ((1,), {}, 3)


def test_the_level_is_asked_for_only_if_needed_and_gets_a_moment(client):
    async def never(*_):
        await asyncio.Event().wait()

    waiters.feature_level.require_async.side_effect = never
    for level in (client.level - 1, client.level):
        asyncio.run(Waiter(client).require(level, 0))
    with pytest.raises(TimedOut, match=r"0\.05 s; the call was not made"):
        asyncio.run(Waiter(client).require(client.level + 1, 0))


def test_a_method_timeout_is_not_mistaken_for_the_waits_timeout(client):
    with pytest.raises(TimeoutError, match="its own"):
        asyncio.run(Waiter(client).result(Response.failed(TimeoutError("its own")), SOON_S))


def test_a_coroutine_that_suspends_cannot_be_finished():
    with pytest.raises(AssertionError, match="tried to wait"):
        finish(asyncio.sleep(0))


@pytest.mark.parametrize("fails", [False, True])
def test_the_loan_of_a_cancelled_start_ends(client, monkeypatch, caplog, fails):
    loan = Mock()
    has_begun, may_end = threading.Event(), threading.Event()

    def lend(*_):
        has_begun.set()
        may_end.wait(SOON_S)
        if fails:
            raise TimedOut("no majority")
        return loan

    async def cancel():
        task = asyncio.create_task(Waiter(client).lend("method", b""))
        await asyncio.to_thread(has_begun.wait, SOON_S)
        task.cancel()
        await asyncio.wait([task])
        may_end.set()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
        return task.cancelled()

    monkeypatch.setattr(waiters, "lend_arguments", lend)
    assert asyncio.run(cancel())
    assert loan.end.call_count == (0 if fails else 1)
    assert "_end_loan" not in caplog.text


@pytest.mark.parametrize("is_async", [False, True])
def test_the_store_is_called_only_with_what_the_island_knows(client, is_async):
    def call(operation):
        if is_async:
            return asyncio.run(port.call_store_async(client, operation))
        return port.call_store(client, operation, 0)

    assert (call(QUERY), call(CHANGE)) == ("read", "write")
    client.level -= 1
    with pytest.raises(UpgradeNeeded):
        call(CHANGE)


def test_a_question_outlasts_an_outage_and_no_other_error(client, monkeypatch):
    pauses = AsyncMock()
    monkeypatch.setattr(port, "asyncio", SimpleNamespace(sleep=pauses))
    outage = [TimedOut(""), OutcomeUnknown(""), Overloaded("")]
    client.read_async.side_effect = [*outage, answered(1), KeyError()]
    assert asyncio.run(port.ask_island(client, QUERY)) == 1
    assert [0 < each.args[0] < 1 for each in pauses.call_args_list] == [True] * 3
    with pytest.raises(KeyError):
        asyncio.run(port.ask_island(client, QUERY))


def test_a_port_responds_under_its_lock_and_then_wakes_its_owner(client):
    events = []
    lock = threading.Lock()
    island = port.ClientPort(client, lambda: events.append(lock.locked()), lock)

    def done(*answer):
        events.append((*answer, lock.locked()))

    island.write(CHANGE, 7, Repeatable(done, list))
    island.read(QUERY, done)
    (_, write, is_query), (_, read, is_second_query) = [c.args for c in client.submit.mock_calls]
    assert (write.weight, write.may_repeat, is_query) == (CALL_BYTES + 7, list, False)
    assert (read.weight, read.may_repeat, is_second_query) == (CALL_BYTES, None, True)
    error = KeyError()
    write.set_result(1)
    read.set_error(error)
    assert events == [(1, None, True), False, (None, error, True), False]


@pytest.mark.parametrize("other", [-1, 1])
def test_a_forked_child_gets_no_response(client, monkeypatch, other):
    done = Mock()
    island = port.ClientPort(client, done)
    island.read(QUERY, done)
    pid = port.os.getpid() + other
    monkeypatch.setattr(port, "os", SimpleNamespace(getpid=lambda: pid))
    client.submit.call_args.args[1].set_error(KeyError())
    done.assert_not_called()


def test_a_closed_client_responds_later_with_its_error(client):
    events = []
    client.submit.return_value = False

    def read():
        port.ClientPort(client, list).read(QUERY, lambda *answer: events.append(answer))
        events.append("returned")

    shared_loop().call_soon_threadsafe(read)
    until(lambda: len(events) == 2)
    assert events == ["returned", (None, client.closed_by)]


@pytest.mark.parametrize("planned_s", [None, 60.0])
def test_a_host_gets_the_idle_time_that_was_set_without_the_class(monkeypatch, planned_s):
    times = {"keep_idle_actors_s": SimpleNamespace(planned_s=planned_s)} if planned_s else {}
    monkeypatch.setattr(port, "retention_in", lambda _: times)
    monkeypatch.setattr(port, "ask_island", AsyncMock(return_value={"keep_idle_actors_s": 10.0}))
    deployment = asyncio.run(port.read_deployment(Mock(), "group"))
    assert deployment == {"keep_idle_actors_s": planned_s or 10.0}
