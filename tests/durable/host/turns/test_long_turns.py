"""Long methods can be seen and stopped, and a change of hosts waits for them."""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import paxos_ray
from paxos_ray import TurnCancelled, context, query
from paxos_ray.durable import activity
from paxos_ray.durable.host import handover
from paxos_ray.durable.runtime import workers
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.testing import UnheardError
from tests.durable import outside
from tests.support.soon import until

pytestmark = pytest.mark.slow

NEIGHBOUR = next(
    key for key in range(2, 9_999) if slot_of(encode_key(key)) == slot_of(encode_key(1))
)


def world():
    return sys.modules["tests.durable.outside"]


class Declined(paxos_ray.DoNotRetry):
    pass


class Job:
    def __init__(self):
        self.done = []

    def add(self, item):
        self.done.append(item)
        return self.done

    def block(self):
        self.done.append("block")
        context().actors["other"].add.send("sent")
        world().notes.append("block")
        world().event("begun").set()
        world().event("go").wait(60)
        self.done.append("late")

    def wait_for(self, event):
        world().notes.append(event)
        world().event(event).wait(60)

    async def sleep(self):
        self.done.append("sleep")
        world().event("begun").set()
        try:
            await asyncio.sleep(600)
        except asyncio.CancelledError:
            world().notes.append("cancelled")

    def block_and_ask(self):
        self.block()
        return context().actors[NEIGHBOUR].add("asked")

    def fail(self, how):
        if how == "large":
            self.done.append("x" * (2 << 20))
        elif how == "group":
            raise ExceptionGroup("tasks", [Declined(how)])
        else:
            raise Declined(how) if how == "final" else KeyError(how)

    def remind(self):
        context().after(0, self.add, "timer", name="soon")

    @query(waits=False)
    def peek(self):
        return self.done


@pytest.fixture
def jobs(island):
    jobs = island.actors("jobs", Job, hosts=1)
    jobs[1].add(0)
    return jobs


def begin(method):
    response = method.remote()
    outside.wait("begun")
    return response


def host_of(jobs):
    (seen,) = jobs.activity(timeout_s=60).values()
    return seen


@pytest.mark.parametrize("method", ["block", "sleep"])
def test_a_running_turn_is_seen_and_cancelled(island, jobs, method, monkeypatch):
    call = begin(getattr(jobs[1], method))
    behind = jobs[1].add.remote(1)
    until(
        lambda: (turn := jobs.inspect(1).running) and turn.waiting and f"in {method}" in turn.line
    )
    assert not list(activity.stall_alarms("jobs", [host_of(jobs)]))
    monkeypatch.setattr(activity, "STALL_S", 0)
    (_, _, alarm), *_ = activity.stall_alarms("jobs", [host_of(jobs)])
    assert f"{method} of jobs[1]" in alarm
    assert "test_long_turns.py:" in alarm

    assert jobs.cancel(1)
    with pytest.raises(TurnCancelled, match=method):
        call.result()
    assert behind.result() == [0, 1]
    outside.event("go").set()
    until(lambda: not host_of(jobs).abandoned)
    island.advance(0)
    assert jobs[1].add(2) == [0, 1, 2]
    assert list(jobs) == [1]
    assert ("cancelled" in outside.notes) == (method == "sleep")
    methods = host_of(jobs).methods
    assert methods[method].errors == 1
    assert methods["add"].turns == 3
    assert methods["add"].errors == 0
    assert not jobs.cancel(1)
    assert not jobs.cancel(2)
    assert 2 not in jobs


def test_a_cancel_passes_what_its_own_program_has_queued(island, jobs):
    begin(jobs[1].block)
    sent = jobs[1].add.send.remote(1)
    island._client.flow_control.set_limit(1)
    until(lambda: island._client.flow_control.weight)
    assert jobs.cancel(1, timeout_s=60)
    sent.result(60)


def test_a_turn_that_takes_too_long_is_cancelled(island):
    jobs = island.actors("jobs", Job, turn_timeout_s=0.05)
    with pytest.raises(TurnCancelled, match="turn_timeout_s"):
        jobs[1].sleep()
    jobs[1].block.send()
    (dead,) = until(jobs.dead)
    assert dead.attempts == 1
    assert "turn_timeout_s" in dead.error
    assert 1 not in jobs


def test_the_timeout_excludes_the_other_turns_of_a_batch(island, monkeypatch):
    def tick(now):
        with service._lock:
            service.host.turns.now = now
            service.host.turns.tick()

    monkeypatch.setattr(workers, "QUICK_S", float("inf"))
    # No other thread helps, as when a method holds the GIL or the system has no more threads.
    monkeypatch.setattr(workers.Workers, "_check", lambda *_: None)
    jobs = island.actors("jobs", Job, hosts=1, turn_timeout_s=60)
    jobs["first"].wait_for.remote("batch")
    until(lambda: "batch" in outside.notes)
    (service,) = island._hosts._services.values()
    calls = {}
    for key, method in (
        ("ended", "add"),
        ("slow", "wait_for"),
        ("next", "wait_for"),
        ("last", "add"),
    ):
        calls[key] = getattr(jobs[key], method).remote(key)
        until(lambda: host_of(jobs).ready == len(calls))
    outside.event("batch").set()
    until(lambda: "slow" in outside.notes)
    assert host_of(jobs).running == len(calls)

    late = time.monotonic() + 60
    tick(late)
    outside.event("slow").set()
    with pytest.raises(TurnCancelled, match="turn_timeout_s"):
        calls["slow"].result(60)
    until(lambda: "next" in outside.notes or calls["next"].done())
    tick(late)
    outside.event("next").set()
    assert calls["ended"].result(60) == ["ended"]
    assert calls["next"].result(60) is None
    assert calls["last"].result(60) == ["last"]


@pytest.mark.parametrize("options", [{"turn_timeout_s": 0}, {"drain_s": -1}, {"drain_s": "1"}])
def test_bad_limits_are_rejected(island, options):
    with pytest.raises(paxos_ray.InvalidArgument):
        island.actors("jobs", Job, **options)


def test_a_forced_deletion_drops_all_that_waits(island, jobs, monkeypatch):
    # The program's own message is to wait in its process.
    monkeypatch.setattr("paxos_ray.durable.calling.pending_calls.PASS_DELAY_S", float("inf"))
    jobs[1].remind.remote()
    calls = [begin(jobs[1].block), jobs[1].add.remote(1), jobs[1].add.send.remote(2)]
    island.another_client().actors("jobs")[1].add.send(3)
    until(lambda: host_of(jobs).turns[0].waiting == 1 + jobs.waiting())
    jobs.delete(1, force=True, timeout_s=60)
    for call in calls:
        with pytest.raises(TurnCancelled, match="deleted"):
            call.result(60)
    island.advance(1)
    assert jobs.inspect(1) is None
    assert jobs.waiting() == 0
    assert jobs.dead() == []


def test_a_query_that_does_not_wait_sees_the_last_commit(island, jobs):
    island.kill_hosts()
    # Both calls wait for the state.
    call = jobs[1].block.remote()
    early = jobs[1].peek.remote()
    jobs[1].add.send.remote(1)
    assert early.result(30) == jobs[1].peek(timeout_s=30) == [0]
    jobs["new"].block.remote()
    assert jobs["new"].peek(timeout_s=30) == []
    assert "new" not in jobs
    outside.event("go").set()
    call.result()
    assert jobs[1].peek()[:3] == [0, "block", "late"]


def test_a_failing_message_is_reported_immediately_and_can_be_dropped(
    island, jobs, caplog, monkeypatch
):
    jobs[1].fail.send("no stock")
    jobs[1].add.send(1)
    jobs[1].add.send(2)
    with pytest.warns(UnheardError, match="no stock"):
        island.advance(500)
    (logged,) = caplog.messages
    assert "fail to jobs[1]" in logged
    assert "Traceback" in logged
    found = jobs.inspect(1)
    failing, second, _ = found.messages
    assert "KeyError: 'no stock'" in failing.error
    assert failing.next_attempt
    assert not found.timers
    monkeypatch.setattr(activity, "STALL_S", 0)
    until(lambda: "fail to 1 has been failing" in host_of(jobs).stall)

    assert jobs.drop_waiting(1, second.id)
    assert jobs.drop_waiting(1, failing.id)
    assert not jobs.drop_waiting(1, failing.id)
    assert jobs[1].add(3) == [0, 2, 3]
    assert not jobs.dead()
    assert not host_of(jobs).failing


@pytest.mark.parametrize(
    ("how", "error"), [("final", "Declined"), ("group", "Declined"), ("large", "TooLarge")]
)
def test_a_message_that_cannot_succeed_is_dead_immediately(island, jobs, how, error):
    jobs[1].fail.send(how)
    with pytest.warns(UnheardError):
        island.advance(0)
    (dead,) = jobs.dead()
    assert dead.attempts == 1
    assert error in dead.error


@pytest.mark.parametrize("method", ["keys", "status", "dead"])
def test_reads_take_a_timeout(island, jobs, method):
    assert getattr(jobs, method)(timeout_s=60) == getattr(jobs, method)()
    with pytest.raises(paxos_ray.InvalidArgument):
        getattr(jobs, method)(timeout_s=-1)


def test_a_deployment_waits_for_a_long_turn_and_serves_calls(island, jobs, monkeypatch):
    monkeypatch.setattr(handover, "PATIENCE_S", 600)
    call = begin(jobs[1].block_and_ask)
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(island.actors, "jobs", Job, attempts=3)
        until(lambda: sorted(host.slots for host in jobs.status().hosts) == [1, 127])
        assert jobs[NEIGHBOUR].add("call", timeout_s=30) == ["call"]
        jobs[NEIGHBOUR].add.send("message")
        until(lambda: any(host.is_leaving and host.ready for host in jobs.activity().values()))
        assert jobs.waiting() == 1
        assert not deploying.done()
        outside.event("go").set()
        deploying.result(60)
    assert call.result() == ["call", "message", "asked"]
    assert outside.notes == ["block"]


def test_a_turn_beyond_the_limit_runs_again_in_the_next_host(island):
    jobs = island.actors("jobs", Job, hosts=1, drain_s=0.1)
    call = begin(jobs[1].block)
    island.actors("jobs", Job, attempts=3)
    outside.event("go").set()
    call.result()
    assert outside.notes == ["block"] * 2
    assert jobs[1].peek() == ["block", "late"]


class Walker:
    async def step(self, number):
        world().notes.append((context().key, number))
        await asyncio.sleep(0.3 + context().key % 7 / 50)
        if "stop" not in world().faults:
            context().actors[context().key].step.send(number + 1)


def test_hosts_whose_actors_are_never_idle_change_without_repeating_a_turn(island):
    walkers = island.actors("walkers", Walker, hosts=1)
    for key in range(200):
        walkers[key].step.send(0)
    island.actors("walkers", Walker, attempts=3, timeout_s=50)
    walkers.scale(2, timeout_s=50)
    outside.faults.add("stop")
    island.advance(0)
    assert len(outside.notes) == len(set(outside.notes)) > 200


class Relay:
    def ask(self, group, key, method, *args):
        return getattr(context().island.actors(group)[key], method)(*args)

    def ask_itself_later(self):
        world().hold("asking")
        self.ask("relays", context().key, "nap", 0)

    def dawdle(self, *call):
        world().event("dawdling").set()
        time.sleep(2 * handover.QUICK_S)
        return self.ask(*call)

    def repeat(self, *call):
        if "stop" not in world().faults:
            if call:
                self.ask(*call)
            context().actors[context().key].repeat.send(*call)

    async def nap(self, time_s):
        await asyncio.sleep(time_s)

    @query(waits=False)
    def read(self, size=0):
        return bytes(size) if size else world().hold("reading")

    @query(waits=False)
    def read_other(self):
        return self.ask("relays", "other", "nap", 0)


@pytest.fixture
def relays(island):
    yield island.actors("relays", Relay, hosts=1)
    outside.faults.add("stop")


def test_an_abandoned_thread_does_not_bring_its_actor_back(relays):
    relays[1].ask_itself_later.send()
    outside.wait("asking")
    relays.delete(1, force=True)
    outside.release("asking")
    until(lambda: not host_of(relays).abandoned)
    assert 1 not in relays


def test_a_message_does_not_wait_for_a_concurrent_query(relays):
    relays[1].read.remote()
    outside.wait("reading")
    relays[1].nap.send.remote(0).result(30)


def test_received_replies_do_not_stay_behind_a_long_call(island, relays):
    relays[1].nap.remote(600)
    for _ in range(20):
        relays[1].read(100_000)
    (running,) = island._hosts._services.values()
    (stream,) = running.host.slots[slot_of(encode_key(1))].streams.values()
    until(lambda: not stream.replies)
    assert relays.cancel(1)


def test_a_concurrent_query_is_in_no_circle(island, relays):
    with pytest.raises(paxos_ray.NestedCall, match="waits=False"):
        relays[1].read_other()
    relays[1].ask.remote("relays", 2, "read")
    outside.wait("reading")
    (running,) = island._hosts._services.values()
    turn_id, targets = running.waits_for(encode_key(1))
    assert turn_id
    assert not targets


def test_a_handover_finishes_despite_steady_calls_to_other_actors(island, relays):
    others = island.actors("others", Relay, hosts=1)
    for key, time_s in ((1, 0.5), (NEIGHBOUR, 0.63)):
        others[key].repeat.send("relays", key, "ask", "others", -key, "nap", time_s)
    until(lambda: host_of(relays).running == 2)
    assert island.actors("relays", Relay, attempts=3, timeout_s=50).status().version == 2


def test_a_handover_does_not_work_off_the_messages_of_dead_hosts(island, relays):
    for _ in range(200):
        relays[1].nap.send(0.9)
        relays[NEIGHBOUR].nap.send(1.13)
    for _ in range(2):
        island.kill_hosts()
        until(lambda: any(host.running == 2 for host in relays.activity().values()))
    assert island.actors("relays", Relay, attempts=3, timeout_s=50).waiting()


def test_a_host_cancels_the_coroutines_of_a_slot_that_it_has_lost(island):
    jobs = island.actors("jobs", Job, hosts=1, drain_s=0.1)
    begin(jobs[1].sleep)
    island.actors("jobs", Job, attempts=3)
    until(lambda: outside.notes == ["cancelled"])
    assert jobs.cancel(1)  # also if the new host has not loaded the actor yet


def test_turns_that_wait_to_run_alone_are_reported(island, jobs, monkeypatch):
    calls = [jobs[key].block.remote() for key in (1, 2)]
    for runs in (2, 4, 6):
        until(lambda runs=runs: len(outside.notes) == runs)
        island.kill_hosts()
    monkeypatch.setattr(activity, "STALL_S", 0)
    until(lambda: any("one at a time" in host.stall for host in jobs.activity().values()))
    assert jobs.cancel(2)
    assert jobs.cancel(1)
    for call in calls:
        with pytest.raises(TurnCancelled):
            call.result(60)


def test_forced_deletions_stop_an_actor_that_sends_to_itself(island, relays):
    with ThreadPoolExecutor() as pool:
        for key in range(10):
            relays[key].repeat()
            list(pool.map(partial(relays.delete, force=True), [key] * (1 + key % 2)))
    island.advance(0)
    assert list(relays) == []


def test_a_handover_lets_through_a_chain_that_keeps_coming_back(island, relays):
    island.actors("others", Relay, hosts=1)
    keys = [key for key in range(2, 2_000) if slot_of(encode_key(key)) == slot_of(encode_key(1))]
    first = relays[1].read.remote()
    outside.wait("reading")
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(island.actors, "relays", Relay, attempts=3)
        until(lambda: sorted(host.slots for host in relays.status().hosts) == [1, 127])
        hops = [hop for key in keys[1:6] for hop in ("others", key, "ask", "relays", key, "dawdle")]
        chain = relays[keys[0]].dawdle.remote(*hops, "others", 0, "nap", 0)
        outside.wait("dawdling")
        outside.release("reading")
        assert chain.result(60) is first.result(60) is None
        deploying.result(60)
