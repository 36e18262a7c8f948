"""A step's call of the island waits through an outage, and is never taken for a failure."""

import pytest

import paxos_ray
from paxos_ray.client import response
from paxos_ray.client.leader_calls import LeaderCalls
from paxos_ray.core.position import Position
from paxos_ray.durable.calling import waiters
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.replies import EXPIRED, OK, Reply, encode_replies
from paxos_ray.wire.messages import ClientAnswer
from tests.durable import outside
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

PAY = """
        if x == "child":
            return await step(context().island.counter("paid").increment)
        if x == "listener":
            await context().receive("go")
            await step(context().island.counter("paid").increment)
            return context().receive_all("go")
        island, actors = context().island, context().actors
        paid = island.counter("paid")
        async def submit():
            return await (await paid.increment.submit())
        def pay():
            from tests.durable import outside
            outside.hold("pay")
            return {call}
        return await step.options({options})(pay)
"""

CALLS = {
    "counter": "paid.increment()",
    "response": "paid.increment.remote()",
    "coroutine": "submit()",
    "gather": "paxos_ray.gather(paid.increment.remote(), paid.value.remote()).result()",
    "message": "paid.increment.send()",
    "queue": "(island.queue('jobs').put(1), paid.increment(island.queue('jobs').size()))",
    "actor": "actors['b'].place('child')",
    "actor's message": "actors['b'].place.send('child')",
    "query": "(actors['b'].read(), paid.increment())",
    "start": "actors['b'].place.start('child').id",
    "signal": "actors.run('c', 'listener').signal('go')",
}


@pytest.fixture
def paying(island, deploy):
    """Starts a run whose step is about to make a call."""

    def paying(call, options=""):
        orders = deploy(PAY.format(call=call, options=options))
        reaches(orders["c"].place.options(run_id="listener").start("listener"), "waiting")
        run = orders["a"].place.start()
        outside.wait("pay")
        island.advance(0, hanging="pay")
        return run

    return paying


@pytest.fixture
def interruptions(monkeypatch):
    """The responses whose waiting callers were told that there is no majority."""
    told = []
    interrupt = response.Response.interrupt

    def note(self, why):
        is_awaited = self.is_awaited
        interrupt(self, why)
        if is_awaited:
            told.append(self)

    monkeypatch.setattr(response.Response, "interrupt", note)
    return told


def check_paid_once(island, run):
    run.result(SOON_S)
    island.advance(0)
    assert [attempt.state for attempt in run.steps()[0].attempts] == ["completed"]
    assert island.counter("paid").value() == 1
    assert island.actors("orders").run("c", "listener").status().unread_signals == 0


@pytest.mark.parametrize("call", CALLS)
def test_a_call_waits_for_a_majority(island, paying, interruptions, call):
    run = paying(CALLS[call])
    with island.without_quorum():
        outside.release("pay")
        until(lambda: len(set(interruptions)) < len(interruptions))  # it has waited again
    check_paid_once(island, run)


def test_a_default_timeout_does_not_apply_in_a_step(island, paying, interruptions, monkeypatch):
    run = paying(CALLS["signal"])
    monkeypatch.setattr(waiters, "TIMEOUT_S", type(waiters.TIMEOUT_S)(0))
    with island.without_quorum():
        outside.release("pay")
        until(lambda: interruptions)
    check_paid_once(island, run)


def test_a_timeout_chosen_by_the_step_applies(island, paying):
    run = paying("(paid.increment.remote().result(0), note('passed'))")
    with island.without_quorum():
        outside.release("pay")
        until(lambda: not island._hosts._steps_if_idle())
    with pytest.raises(paxos_ray.TimedOut):
        run.result(SOON_S)
    assert outside.notes == []


@pytest.mark.parametrize("call", CALLS)
def test_a_call_is_repeated_when_the_session_has_ended(island, paying, call):
    run = paying(CALLS[call])
    island.lose_answer()
    outside.release("pay")
    check_paid_once(island, run)


def test_repeated_calls_keep_their_order(island, paying, interruptions):
    run = paying("paxos_ray.gather(*[paid.increment.remote() for _ in range(600)]).result()")
    with island.without_quorum():
        island.lose_answer()
        outside.release("pay")
        until(lambda: interruptions)
    assert run.result(SOON_S) == list(range(1, 601))


def test_a_call_that_its_host_received_is_repeated_and_keeps_its_key(island, deploy):
    orders = deploy("""
        if x:
            return await step(hold, "busy")
        await step(context().actors["b"].add, 1)
    """)
    orders["b"].place.start(True)
    outside.wait("busy")
    run = orders["a"].place.start()
    (service,) = island._hosts._services.values()
    until(lambda: service.host.turns.nested)
    (attempt,) = [each for each in service.host.turns.runs.steps.running if each.method != "hold"]
    service.client.release(SOON_S)
    island.advance(0, hanging=["hold", attempt.method])
    service.client.write(("other", "increment", (1,)))  # it learns of the end from this
    until(lambda: len(service.host.turns.nested) == 2)
    outside.release("busy")
    run.result(SOON_S)
    assert orders["b"].read() == [1]
    assert not attempt.step.is_new  # so its key stays, for a late copy of the first call


def test_a_call_without_a_key_is_not_repeated(island, paying):
    run = paying(CALLS["counter"], "idempotency_keys=False")
    island.lose_answer()
    outside.release("pay")
    with pytest.raises(paxos_ray.OutcomeUnknown):
        run.result(SOON_S)
    assert island.counter("paid").value() == 1


@pytest.mark.parametrize(("grace_s", "state"), [(1000, "completed"), (0, "abandoned")])
def test_a_step_times_out_in_an_outage(island, paying, interruptions, grace_s, state):
    run = paying(CALLS["counter"], f"timeout_s=1000, grace_s={grace_s}")
    (service,) = island._hosts._services.values()
    (attempt,) = service.host.turns.runs.steps.running
    with island.without_quorum():
        outside.release("pay")
        until(lambda: interruptions)
        attempt.began -= 1_000
        steps = service.host.turns.runs.steps
        until(lambda: attempt.is_over and (grace_s or not steps.abandoned))
    reaches(run, "failed")
    until(lambda: run.steps()[0].attempts[0].state == state)
    assert island.counter("paid").value() == 1


def test_a_call_is_not_repeated_after_its_step_has_finished(island, paying):
    run = paying("paid.increment.remote().weight")
    (service,) = island._hosts._services.values()
    with island.without_quorum():
        outside.release("pay")
        # The commit that frees its key may be applied before the session ends.
        until(lambda: not service.host.turns.runs.steps.running)
        (may_repeat,) = filter(None, (r.may_repeat for r in service.client._calls.unanswered()))
        assert not may_repeat()
    check_paid_once(island, run)


def test_a_late_response_from_a_closed_session_does_not_count_for_the_next():
    calls = LeaderCalls()
    repeated = response.Response()
    repeated.may_repeat = lambda: True
    calls.waiting.append((("paid", "increment", (1,)), repeated))

    def answer(status):
        return ClientAnswer(Position(1, 9), encode_replies([Reply(status, None)]), LEVEL)

    calls.opened(calls.next(0), Position(1, 1), 1_000)
    late = calls.next(0)
    calls.failed(late, paxos_ray.TimedOut("no answer"), 0, pauses=False)
    calls.answered(calls.next(0), answer(EXPIRED))
    calls.opened(calls.next(0), Position(1, 2), 1_000)
    assert calls.next(0).responses == [repeated]
    assert calls.repetition_of(late, answer(OK), 0) is None
