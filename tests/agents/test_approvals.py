"""Approvals and other external events are signals."""

from itertools import islice

import pytest

import paxos_ray
from paxos_ray.agents import Approval, approvals
from tests.agents.application import approve, emitted, shown_text
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S


def test_a_refund_is_paid_once_with_a_kill_at_each_step(island, deploy):
    with island.kill_at():
        run = deploy()["ann"].ask.start("refund")
        request = next(emitted(run, "approval"))
        island.kill_hosts()
        assert island.counter("refunded").value() == 0
        run.signal("approval", Approval(id=request["id"], approved=True))
        assert run.result(SOON_S) == shown_text(run) == "Done: paid"
    assert list(emitted(run, "approval")) == [request]
    kinds = [item.value["type"] for item in run.follow() if item.step is None]
    assert kinds == ["approval", "tool_start", "tool_end"]
    assert (request["tool"], request["arguments"]) == ("refund", {"euros": 30})
    assert island.counter("refunded").value() == 30


def test_neither_a_second_click_nor_a_wrong_value_approves_the_next_call(island, deploy, caplog):
    twice = "async def answer(text): return [(await agent.run(text)).output for _ in range(2)]"
    run = deploy(twice)["ann"].ask.start("refund")
    requests = emitted(run, "approval")
    first = next(requests)
    approve(run, first)
    approve(run, first)
    second = next(requests)
    run.signal("approval", True)
    approve(run, second, approved="no")
    approve(run, second, approved=False, reason="too much")
    assert run.result(SOON_S) == ["Done: paid", "Done: too much"]
    assert caplog.text.count("ignored an approval") == 3
    assert [each["id"] for each in emitted(run, "approval_ignored")] == [first["id"], None, None]


def test_a_flood_of_wrong_ids_does_not_fill_the_output(island, deploy, monkeypatch, caplog):
    monkeypatch.setattr("paxos_ray.agents.approvals.MAX_NOTICES", 2)
    run = deploy()["ann"].ask.start("refund")
    request = next(emitted(run, "approval"))
    for id in "abcde":
        approve(run, {"id": id})
    approve(run, request)
    assert run.result(SOON_S) == shown_text(run) == "Done: paid"
    assert [each["id"] for each in emitted(run, "approval_ignored")] == ["a", "b"]
    assert caplog.text.count("ignored an approval") == 2


def test_the_output_names_a_wrong_id_once_and_the_open_ones(island, deploy):
    chats = deploy("""
        async def answer(prompt):
            await context().receive("go")
            return (await agent.run(prompt)).output
    """)
    run = chats["ann"].ask.start("refund refund")
    approve(run, {"id": "early"})
    run.signal("go")
    first, second = islice(emitted(run, "approval"), 2)
    for request in ({"id": "unknown"}, first, first, second):
        approve(run, request)
        island.advance(0)
        island.kill_hosts()
    assert run.result(SOON_S) == shown_text(run) == "Done: paid, paid"
    both = [first["id"], second["id"]]
    assert list(emitted(run, "approval_ignored")) == [
        {
            "type": "approval_ignored",
            "id": id,
            "reason": f"no open request has the id {id!r}",
            "waits_for": waits_for,
        }
        for id, waits_for in (("early", both), ("unknown", both), (first["id"], both[1:]))
    ]


@ignores_unheard_errors
def test_other_arguments_after_a_retry_get_another_request_and_key(deploy, provider):
    chats = deploy("""
        @agent.tool_plain(requires_approval=True)
        def pay(euros: int):
            outside.notes.append(context().call_id)
    """)
    provider.faults = [None, (400, {})]
    run = chats["ann"].ask.start("pay")
    approve(run)
    assert run.wait(SOON_S).state == "failed"
    provider.integer = 3_000
    run.retry(from_step=run.steps()[0].id)
    first, second = islice(emitted(run, "approval"), 2)
    approve(run, second)
    run.result(SOON_S)
    assert (len({first["id"], second["id"]}), len(set(outside.notes))) == (2, 2)


def test_concurrent_agents_get_their_own_answers(island, deploy):
    chats = deploy("""
        async def answer(text):
            results = await asyncio.gather(agent.run(text), agent.run(f"{text} {text}"))
            return [result.output for result in results]
    """)
    run = chats["ann"].ask.start("refund")
    for request in reversed(list(islice(emitted(run, "approval"), 3))):
        approve(run, request, approved=False, reason=request["call"])
        island.advance(0)
        island.kill_hosts()
    assert run.result(SOON_S) == ["Done: call_0", "Done: call_0, call_1"]


def test_a_call_without_a_response_is_eventually_denied(island, deploy):
    run = deploy(options="approval_timeout_s=3600")["ann"].ask.start("refund refund")
    approve(run)
    island.advance(3_600_000)
    assert run.result(SOON_S) == "Done: paid, Nobody has approved this call in time."


def test_a_cancellation_ends_the_wait(island, deploy):
    earlier = set(approvals._inboxes)
    run = deploy()["ann"].ask.start("refund")
    next(emitted(run, "approval"))
    run.cancel()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)
    assert island.counter("refunded").value() == 0
    assert set(approvals._inboxes) <= earlier


def test_the_method_can_get_the_requests_itself(deploy):
    own = """
        async def answer(text):
            result = await agent.run(text, output_type=[str, pydantic_ai.DeferredToolRequests])
            return result.output.approvals[0].tool_name
    """
    assert deploy(own, options="approvals=False")["ann"].ask("refund") == "refund"


def test_the_token_of_the_agents_own_handler_names_a_signal(island, deploy):
    handler = """
        def notify(ctx, requests, token): outside.notes.append(token)
        others = [capabilities.HandleDeferredToolCalls(notify, timeout=datetime.timedelta(hours=1))]
    """
    chats = deploy(before=handler)
    run = chats["ann"].ask.start("refund")
    island.advance(0)
    island.kill_hosts()
    run.signal(outside.notes[0], {"approvals": {"call_0": True}})
    assert run.result(SOON_S) == "Done: paid"
    assert len(outside.notes) == 1
    unanswered = chats["ann"].ask.start("refund")
    island.advance(3_600_000)
    assert "Nobody has answered" in unanswered.result(SOON_S)
