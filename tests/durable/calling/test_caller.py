"""The driver of a process's calls, and what it knows of their class."""

import asyncio
import math
import pickle
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

import paxos_ray
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.durable.calling import descriptions
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.context_base import CallingContext, current_parent, with_run_id
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.waiters import Blocking, finish
from paxos_ray.durable.data.protocol import Request
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.wire.errors import TimedOut


class Cart:
    def add(self, article):
        return article

    @paxos_ray.query
    def read(self):
        return 0

    @paxos_ray.query(waits=False)
    def peek(self):
        return 0

    @paxos_ray.workflow
    async def checkout(self):
        pass


@pytest.fixture
def client():
    return Mock(
        closed_by=None,
        is_in_host=False,
        is_remote=False,
        session=Mock(trusted_until=math.inf),
        flow_control=FlowControl(100),
    )


@pytest.fixture
def caller(client):
    """Its clock, its timers and its `PendingCalls` belong to the test."""
    caller = ActorCaller(client, "group")
    caller._calls = Mock(busy=False, has_work=True, lacks_host=False)
    caller._calls.flush.return_value = None
    caller._loop = Mock()
    caller._loop.time.return_value = 100.0
    caller._wake = Mock()
    return caller


def new_call():
    return Call("sa", "add", b"", Response())


def flush(caller, now):
    caller._loop.time.return_value = now
    caller._flush()


def test_queued_calls_count_and_are_passed_on_in_order(caller):
    calls = [new_call(), new_call()]
    assert not caller.busy
    for call in calls:
        caller.add(call)
    assert (caller.busy, caller._wake.call_count) == (True, 2)
    caller._flush()
    assert [each.args[0] for each in caller._calls.add.mock_calls] == calls
    assert not caller.busy
    caller._calls.busy = True
    assert caller.busy


def test_a_closed_client_fails_all_calls(caller, client):
    queued, late = new_call(), new_call()
    caller.add(queued)
    client.closed_by = error = KeyError()
    caller.add(late)
    assert late.response.error is error
    caller._flush()
    assert queued.response.error is error
    caller._calls.end.assert_called_once_with(error)
    caller._calls.flush.assert_not_called()


def test_a_repeated_call_has_its_own_payload_and_counts_as_a_repeat(caller):
    call = new_call()
    caller._add_copy(call)
    caller._add_copy(call)
    assert [each.lost_hosts for each in caller._queued] == [0, 1]
    assert (call in caller._queued, caller._wake.call_count) == (False, 2)


def test_the_end_of_each_session_is_reported_once(caller, client):
    ends = []
    first, second, third = client.session, Mock(), Mock()
    for session in (first, None, None, second, second, third):
        client.session = session
        caller._flush()
        ends.append(caller._calls.session_ended.call_count)
    assert ends == [0, 1, 1, 1, 1, 2]


def test_one_timer_runs_while_there_is_work_and_only_moves_forward(caller):
    def times():
        return [each.args[0] for each in caller._loop.call_at.call_args_list]

    cancel = caller._loop.call_at.return_value.cancel
    for due in (None, 100.05, 101):
        caller._calls.flush.return_value = due
        flush(caller, 100)
    assert (times(), cancel.call_count) == ([100.05], 0)
    caller._calls.flush.return_value = 100.01
    flush(caller, 100)
    assert (times(), cancel.call_count) == ([100.05, 100.01], 1)
    caller._calls.flush.return_value = 102
    caller._on_timer()
    assert times()[2:] == [102]
    caller._calls.has_work = False
    caller._on_timer()
    assert (len(times()), cancel.call_count) == (3, 1)


def test_the_coordinator_is_reminded_while_calls_have_no_host(caller, client):
    reminders = []
    for now, was_busy, lacks_host in [
        *((100, False, True), (104.5, True, True), (105, True, True), (109.5, True, True)),
        *((111, True, True), (120, True, False), (124, True, True)),
    ]:
        caller._calls.configure_mock(busy=was_busy, lacks_host=lacks_host)
        flush(caller, now)
        reminders.append(client.link.hosts.supervise.call_count)
    assert reminders == [0, 0, 1, 1, 2, 2, 2]


@pytest.mark.parametrize(
    ("weight", "is_in_host", "is_crowded"),
    [(49, False, False), (50, False, True), (51, False, True), (100, True, False)],
)
def test_a_client_is_crowded_at_half_of_its_limit(caller, client, weight, is_in_host, is_crowded):
    client.is_in_host = is_in_host
    client.flow_control.force(weight)
    assert caller._is_crowded() is is_crowded


@pytest.mark.parametrize("has_work", [False, True])
def test_the_error_of_a_request_is_passed_on(caller, client, has_work):
    done, error = Mock(), ConnectionError()
    caller._calls.has_work = has_work
    caller._exchange("host", Request("caller", []), done)
    client.link.hosts.ask.call_args.args[-1](None, error)
    done.assert_called_once_with(None, error)
    assert caller._wake.from_loop.called is has_work


def test_a_result_that_cannot_be_loaded_fails_its_call(island):
    response = Response()
    reply = pickle.dumps(SimpleNamespace(), 5).replace(b"types", b"typos")
    ActorCaller(island._client, "group")._deliver(response, reply)
    assert "typos" in str(response.error)


def test_an_outage_delays_only_the_first_question_for_the_source(caller):
    waiter = AsyncMock()
    waiter.read.return_value = read = Response()
    waiter.result.side_effect = [TimedOut(""), UnknownObject(""), {"fingerprint": "print"}]
    asyncio.run(caller.learn_source(waiter))
    assert 0 < waiter.result.call_args.args[1] <= 10
    read.set_error(UnknownObject(""))
    asyncio.run(caller.learn_source(waiter))
    assert waiter.read.call_count == 1
    for _ in range(2):
        asyncio.run(caller.learn_source(waiter))
    assert (waiter.read.call_count, waiter.result.call_count) == (2, 3)
    assert caller.known_classes() is None


def test_a_host_does_not_ask_for_the_source(caller, client):
    client.is_in_host = True
    assert caller.known_classes() is None
    client.read.assert_not_called()


def test_a_description_is_read_once_unless_it_has_to_be_fresh(island):
    island.actors("carts", Cart, hosts=1)
    client = island.another_client()._client
    about = descriptions.about(client, "carts")
    assert descriptions.about(client, "carts") is about
    caller = ActorCaller.of(client, "carts")
    assert (caller.workflows, caller.concurrent) == ({"checkout"}, {"peek"})
    assert descriptions.about(client, "carts", fresh=True) is not about
    assert ActorCaller.of(client, "carts") is caller
    recipient = finish(descriptions.ask_recipient(Blocking(client), "carts", 60))
    assert client.recipients["carts"] == recipient


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("id", ["", "z"])
def test_another_group_of_the_name_gets_another_caller_when_that_is_idle(island, is_busy, id):
    island.actors("carts", Cart, hosts=1)
    client = island.another_client()._client
    about = {**descriptions.about(client, "carts"), "id": id}
    first = ActorCaller.of(client, "carts")
    first._calls = Mock(busy=is_busy, unanswered=list)
    descriptions.note_about(client, "carts", about)
    caller = ActorCaller.of(client, "carts")
    assert (caller is first, caller.about) == (is_busy, about)
    first._calls.busy = False


@pytest.mark.parametrize("change", [-1, 1])
def test_a_message_is_not_checked_while_hosts_have_other_code(island, change):
    class Changed(Blocking):
        async def result(self, response, limit_s):
            answer = response.result(limit_s)
            if "methods" in answer:
                answer = {**answer, "version": answer["version"] + change}
            return answer

    island.actors("carts", Cart, hosts=1)
    assert finish(descriptions.ask_recipient(Changed(island._client), "carts", 60)) is None


def test_a_plain_context_holds_nothing_and_is_no_parent():
    context = CallingContext()
    assert (context._holder_on("island"), context._step_holder_on("island")) == ("", "")
    assert context._parent_on("island") is current_parent("island") is None
    assert with_run_id(("method", (1,), {"a": 2}), "id") == ("method", ("id", 1), {"a": 2})
