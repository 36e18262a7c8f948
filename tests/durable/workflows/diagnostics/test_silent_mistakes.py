"""Mistakes that would lose a signal, or stop runs for good, and what the user is told of them."""

import asyncio

import pytest

import paxos_ray
from paxos_ray import Limit, context, step, workflow
from paxos_ray.durable import activity
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.durable.runtime import awaited_work
from paxos_ray.durable.runtime.steps import step_loop
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.replica import message_router
from paxos_ray.machines.standard import backlog
from tests.durable import outside
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def hold():
    from tests.durable import outside

    outside.hold("step")


def await_child(method, *args):
    return getattr(context().actors[f"below {context().key}"], method).start(*args).result()


async def await_in_thread():
    await asyncio.to_thread(await_child, "nap")


def poll(method):
    if not getattr(context().actors["other"], method)():
        raise ValueError("not yet")


def lock_and_fail(how):
    lock = context().island.lock(how)
    token = lock.acquire(lease_ms=60_000 if how == "lease" else None)
    if how == "released":
        lock.release(token)
    raise ValueError(how)


class Job:
    def notify(self, *ids):
        for id in ids:
            context().actors.run("b", id).signal("go", id)

    def notify_at_length(self):
        context().actors.run("b", "late").signal("go", bytes(MESSAGE_BYTES))

    @workflow
    async def notify_at_length_in_run(self):
        self.notify_at_length()

    def stop(self, id):
        context().actors.run("b", id).cancel()

    def is_ready(self):
        return False

    @paxos_ray.query
    def is_done(self):
        return False

    def lock(self, how):
        lock_and_fail(how)

    @workflow
    async def lock_in_step(self, how):
        await step(lock_and_fail, how)

    @workflow
    async def listen(self):
        return await context().receive("go")

    @workflow
    async def parent(self, options, *child):
        await step.options(**options)(await_child, *child)

    @workflow
    async def limited(self):
        await step.options(limit="gpu")(int)

    @workflow
    async def busy(self):
        await step.options(limit="gpu")(hold)

    @workflow
    async def poll(self, method):
        await step.options(attempts=2, pause_s=0)(poll, method)

    @workflow
    async def in_thread(self):
        await step(await_in_thread)

    @workflow
    async def nap(self):
        await step(nap)


async def nap():
    await asyncio.to_thread(int)


def deploy(island):
    return island.actors("jobs", Job, hosts=1, limits={"gpu": Limit(at_once=1)})


def test_a_signal_for_an_unknown_run_is_a_dead_message_that_can_be_revived(island):
    jobs = deploy(island)
    known = jobs["b"].listen.options(run_id="known").start()
    jobs["a"].notify("late", "known")
    jobs["a"].stop("unknown")
    assert known.result(SOON_S) == "known"
    (dead,) = island.messages.dead()
    assert "has no run 'late'" in dead.error
    late = jobs["b"].listen.options(run_id="late").start()
    island.messages.revive()
    assert late.result(SOON_S) == "late"


@pytest.mark.parametrize("method", ["notify_at_length", "notify_at_length_in_run"])
def test_such_a_signal_never_has_a_large_value_that_no_run_would_keep(island, method):
    with pytest.raises(paxos_ray.TooLarge):
        getattr(deploy(island)["a"], method)()
    assert not island.messages.dead()


def test_such_signals_do_not_fill_the_space_for_messages(island, monkeypatch):
    monkeypatch.setattr(message_router, "MAX_DEAD_SIGNALS", 2)
    deploy(island)["a"].notify(*"uvwxyz")
    assert len(island.messages.dead()) == 2


def test_large_such_signals_do_not_fill_it_either(island, monkeypatch):
    monkeypatch.setattr(backlog, "MAX_WAITING_BYTES", 2_000)
    monkeypatch.setattr(message_router, "MAX_DEAD_SIGNAL_BYTES", 250)
    deploy(island)["a"].notify(*(200 * letter for letter in "mnopqrstuvwxyz"))
    assert island.messages.dead()
    island.counter("others").increment.send()


def test_such_a_signal_is_dropped_below_its_level(island, monkeypatch):
    monkeypatch.setattr(Feature, "LOST_SIGNALS", LEVEL + 1)
    deploy(island)["a"].notify("late")
    assert not island.messages.dead()


@pytest.mark.parametrize(
    ("is_detached", "child"),
    [(False, ["limited"]), (True, ["limited"]), (False, ["parent", {}, "limited"])],
)
def test_a_step_that_waits_for_its_own_limit_raises_an_alarm(
    island, monkeypatch, is_detached, child
):
    monkeypatch.setattr(awaited_work, "LIMIT_CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(activity, "STALL_S", 1.0)
    jobs = deploy(island)
    run = jobs["a"].parent.start({"limit": "gpu", "detached": is_detached}, *child)
    (host,) = island._client.link.hosts._services.values()

    def alarms():
        hosts = [activity.HostActivity.parse(host.activity())]
        return [
            alarm.text for alarm in activity.stall_alarms("jobs", hosts) if "'gpu'" in alarm.text
        ]

    (alarm,) = until(alarms)
    assert f"await_child of run {run.id!r} of 'a' holds a place under the limit 'gpu'" in alarm
    assert "below a', which is queued" in alarm
    island.actors("jobs", limits={"gpu": Limit(at_once=2)})
    run.result(SOON_S)
    assert not alarms()


def test_only_the_actors_in_the_queue_of_a_full_limit_count_as_queued(island):
    jobs = deploy(island)
    jobs["a"].busy.start()
    outside.wait("step")
    run = jobs["b"].limited.start()
    keys = [jobs[key]._key for key in "abc"]
    query = "jobs", "actors.queued_actors"
    assert until(lambda: island._server.query(*query, "gpu", keys)) == [keys[1]]
    assert island._server.query(*query, "other", keys) == []
    outside.release("step")
    run.result(SOON_S)


@pytest.mark.parametrize("method", ["is_ready", "is_done"])
def test_the_error_of_another_attempt_says_that_its_responses_were_old(island, method):
    run = deploy(island)["a"].poll.start(method)
    with pytest.raises(ValueError, match="not yet"):
        run.result(SOON_S)
    assert ("returned its earlier result" in run.status().error) == (method == "is_ready")


def test_waits_that_take_all_threads_of_coroutines_cause_a_warning(island, monkeypatch, caplog):
    monkeypatch.setattr(step_loop, "MAX_STEP_THREADS", 1)
    monkeypatch.setattr(step_loop, "_THREADS_STUCK_S", 0.02)
    deploy(island)["a"].in_thread.start()
    (warning,) = until(lambda: caplog.messages)
    assert "all 1 threads for asyncio.to_thread" in warning
    assert "such as await_in_thread" in warning


@pytest.mark.parametrize("method", ["lock", "lock_in_step"])
def test_a_failure_that_keeps_a_lock_causes_a_warning(island, caplog, method):
    job = deploy(island)["a"]
    for how in ("released", "lease", "kept"):
        assert not caplog.messages
        with pytest.raises(ValueError, match=how):
            getattr(job, method)(how)
        island.advance(0)
    (warning,) = until(lambda: caplog.messages)
    assert "failed without releasing it, so it expires in 60,000 ms" in warning
    island.shutdown()  # the next test must not see the warning for the lease that is left
    until(lambda: sum("has lost lock" in message for message in caplog.messages) == 2)
