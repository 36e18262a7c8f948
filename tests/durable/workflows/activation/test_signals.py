"""Each signal is received, passed on to a continuation, or reported as unread."""

import pytest

import paxos_ray
from tests.durable import outside
from tests.durable.runs import reaches, send_during_step
from tests.support.soon import SOON_S, until


def unread(run):
    events = run.history().events
    return [(each.name, each.value) for each in events if each.kind == "unread signal"]


def test_signals_that_a_run_leaves_are_reported(island, start, caplog):
    run = start("""
        await step(hold, "busy")
        return [await context().receive("item") for _ in range(3)]
    """)
    send_during_step(island, run, range(5))
    assert run.result(SOON_S) == [0, 1, 2]
    assert run.status().unread_signals == 2
    assert unread(run) == [("item", 3), ("item", 4)]
    assert f"the run {run.id!r} of orders['a'] ended with unread signals: 'item'" in caplog.text


def test_a_forcibly_stopped_run_reports_its_signals(island, start):
    run = start("await context().receive('go'); await context().receive('never')")
    run.signal("go", 1)
    run.signal("go", 2)
    island.advance(0)
    island.kill_hosts()
    run.cancel(force=True)
    assert reaches(run, "cancelled").unread_signals == 1
    assert unread(run) == [("go", 2)]


def test_a_run_that_never_started_reports_its_signals(island, deploy):
    actor = deploy("await context().receive('go')")["a"]
    reaches(actor.place.start(), "waiting")
    queued = actor.place.start()
    queued.signal("go", 7)
    queued.cancel()
    island.advance(0)
    assert (queued.status().state, queued.status().unread_signals) == ("cancelled", 1)
    assert unread(queued) == [("go", 7)]


def test_the_signal_of_a_method_is_kept_for_the_retry_of_a_failed_run(island, deploy):
    outside.faults.add("first")
    orders = deploy("""
        if x: return context().actors.run("a", x).signal("go", 7)
        await step(note, "first")
        return await context().receive("go")
    """)
    run = orders["a"].place.start()
    reaches(run, "failed")
    orders["b"].place(run.id)
    assert run.status().unread_signals == 1
    outside.faults.clear()
    run.retry()
    assert (run.result(SOON_S), run.status().unread_signals) == (7, 0)


def test_a_run_sees_all_signals_that_were_sent_while_it_was_queued(deploy):
    actor = deploy("""
        if x: await context().receive("go")
        return context().receive_all("item"), context().receive_all("item")
    """)["a"]
    first = actor.place.start(True)
    second = actor.place.start()
    for value in range(300):
        second.signal("item", value)
    first.signal("go")
    assert second.result(SOON_S) == (list(range(300)), [])
    assert second.status().unread_signals == 0


LOOP = """
    got = []
    while len(got) < 3:
        signal = asyncio.create_task({receive})
        done, _ = await asyncio.wait([signal], timeout=60)
        got += [task.result() for task in done]
        {then}
    return got
"""


@pytest.mark.parametrize("receive", ["context().receive('go')", "asyncio.wait_for(get(), None)"])
def test_a_forgotten_task_does_not_take_a_signal_from_a_waiting_one(island, start, receive):
    body = LOOP.format(receive=receive, then="")
    run = start(f"    async def get(): return await context().receive('go'){body}")
    for value in (1, 2, 3):
        island.advance(60_000)
        run.signal("go", value)
    assert run.result(SOON_S) == [1, 2, 3]
    assert run.status().unread_signals == 0


def test_a_signal_waits_for_the_next_receive_instead_of_a_replaced_one(island, start):
    then = "if got == [1]: await step(hold, 'busy')"
    run = start(LOOP.format(receive="context().receive('go')", then=then))
    island.advance(60_000)
    run.signal("go", 1)
    send_during_step(island, run, [2, 3], "go")
    assert run.result(SOON_S) == [1, 2, 3]


@pytest.mark.parametrize(("ending", "count"), [("None", 1), ("task.done()", 0), ("await task", 0)])
def test_a_signal_in_a_forgotten_task_is_unread_unless_somebody_looks(island, start, ending, count):
    run = start(f"""
        task = asyncio.create_task(context().receive("go"))
        await asyncio.wait([task], timeout=60)
        await step(hold, "busy")
        return {ending}
    """)
    island.advance(60_000, hanging="hold")
    send_during_step(island, run, [7], "go")
    assert run.result(SOON_S) == {"None": None, "task.done()": True, "await task": 7}[ending]
    assert (run.status().unread_signals, len(unread(run))) == (count, count)


CONTINUING = """
    items = [await context().receive("item") for _ in range(3)]
    self.log.extend(await step(note, items))
    context().emit(x)
    if None not in items:
        {continuation}
    return x
"""


@pytest.fixture
def notes_take_lists(monkeypatch):
    monkeypatch.setattr(outside, "faults", [])


@pytest.mark.parametrize(
    "continuation",
    [
        "context().continue_as_new(x + 1)",
        "async with asyncio.TaskGroup(): context().continue_as_new(x=x + 1)",
    ],
)
@pytest.mark.usefixtures("notes_take_lists")
def test_a_run_continues_as_new_with_its_signals(island, deploy, continuation):
    actor = deploy(CONTINUING.format(continuation=continuation))["a"]
    run = actor.place.start(0)
    actor.add.send("after the run")
    values = [*range(14), None]
    for value in values:
        run.signal("item", value)
        if value == 7:
            island.kill_hosts()
    assert run.result(SOON_S) == 4
    island.advance(0)
    assert actor.read() == [*values, "after the run"]
    assert [(each.offset, each.value) for each in run.follow()] == [(n + 1, n) for n in range(5)]
    assert (len(run.steps()), run.status().steps, run.status().unread_signals) == (1, 5, 0)


def test_a_run_that_continues_without_pause_can_be_cancelled(deploy):
    actor = deploy("await step(note, x); context().continue_as_new(x + 1)")["a"]
    run = actor.place.start(0)
    until(lambda: len(outside.notes) > 5)
    run.cancel()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)


def test_a_step_of_a_continuation_is_another_step(island, start):
    run = start("""
        await step(context().island.counter("sales").increment)
        if not x: context().continue_as_new(True)
    """)
    run.result(SOON_S)
    assert island.counter("sales").value() == 2


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("context().continue_as_new(1, 2)", paxos_ray.InvalidArguments),
        ("context().continue_as_new(threading.Lock())", paxos_ray.InvalidArguments),
        ("context().delete(); context().continue_as_new()", paxos_ray.NoContext),
    ],
)
def test_a_continuation_is_rejected(start, body, error):
    with pytest.raises(error):
        start(body).result(SOON_S)


@pytest.mark.parametrize(("before", "after"), [(0, 1), (2, 1), (2, 0)])
def test_a_retry_that_takes_other_signals_reports_the_rest(island, deploy, start, before, after):
    body = """
        await step(hold, "busy")
        for _ in range({}): await context().receive("item")
        if {}: raise Declined
    """
    run = start(body.format(before, True))
    send_during_step(island, run, range(3))
    reaches(run, "failed")
    deploy(body.format(after, False))
    run.retry()
    reaches(run, "completed")
    assert unread(run) == [("item", each) for each in range(after, 3)]
