"""A burst of one tenant's turns lets other tenants' turns pass."""

from types import SimpleNamespace

from paxos_ray import workflow
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns import scheduler
from paxos_ray.durable.host.turns.scheduler import WINDOW, Scheduler, TenantWindows


def ready_turns(scheduler, tenant, count):
    slot = SimpleNamespace(forgotten=False)
    turns = [Turn.resumption(Actor(str(key), slot, tenant=tenant)) for key in range(count)]
    for turn in turns:
        scheduler.add(turn)
    return turns


def test_a_turn_waits_for_only_one_window_of_a_burst():
    scheduler = Scheduler(lambda _: False)
    burst = ready_turns(scheduler, "batch", 2 * WINDOW)
    scheduler.tenants.advance()  # none of them has started
    chat = ready_turns(scheduler, "chat", 1)
    for expected in (burst[:WINDOW] + chat, burst[WINDOW:]):
        assert list(iter(scheduler.start, None)) == expected
        scheduler.tenants.advance()
    assert not scheduler.tenants.windows


def test_abandoned_turns_free_capacity_for_the_others():
    scheduler = Scheduler(lambda _: False)
    burst = ready_turns(scheduler, "batch", 3 * WINDOW)
    for turn in burst[:-1]:
        scheduler.remove(turn)
    scheduler.tenants.advance()
    assert list(iter(scheduler.start, None)) == burst[-1:]


def test_postponed_turns_that_return_before_the_next_commit_start():
    must_wait = True
    scheduler = Scheduler(lambda _: must_wait)
    burst = ready_turns(scheduler, "batch", WINDOW + 1)
    assert scheduler.start() is None
    must_wait = False
    scheduler.review()
    started = []
    for _ in range(3):
        scheduler.tenants.advance()
        started += iter(scheduler.start, None)
    assert started == burst


class Job:
    @workflow
    async def work(self):
        pass


def test_a_host_knows_the_tenant_of_a_start_and_of_its_activation(island, monkeypatch):
    add = TenantWindows.add
    tenants = []

    def note_and_add(windows, turn, tenant):
        tenants.append(tenant)
        add(windows, turn, tenant)

    monkeypatch.setattr(TenantWindows, "add", note_and_add)
    island.actors("jobs", Job)["a"].work.options(tenant="acme").start().result()
    assert tenants == ["acme", "acme"]


def test_a_burst_beyond_the_window_finishes(island, monkeypatch):
    monkeypatch.setattr(scheduler, "WINDOW", 1)
    jobs = island.actors("jobs", Job, hosts=1)
    for key in range(20):
        jobs[key].work.options(tenant="acme").start()
    island.advance(0)
    assert jobs.status().runs == {"completed": 20}
