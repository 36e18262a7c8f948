"""Limits where they meet other features."""

import asyncio

import pytest

import paxos_ray
from paxos_ray import Limit, context, query, step, workflow
from paxos_ray.durable.host.steps import permits
from paxos_ray.durable.runtime import awaited_work
from paxos_ray.durable.workflows import steps
from paxos_ray.machines.actors.calls import is_change
from paxos_ray.machines.actors.schema.rows import Commit, SentRow
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.operations import sends_to_code
from tests.durable.gated_jobs import Job, gated, start_gated, starts, use
from tests.support.soon import until


class Watched(Job):
    @query
    def look(self):
        return gated("look")

    @workflow
    async def watch(self, key):
        return await step(context().actors[key].look)

    @workflow
    async def remove(self, key):
        await step(context().actors[key].wait.start)
        await step(context().actors.delete, key)

    @workflow
    async def fan_out(self, count):
        children = context().island.actors("children")
        limited = step.options(limit="children")
        return await asyncio.gather(*(limited(children[each].wait) for each in range(count)))


def test_a_query_of_a_step_lets_no_run_start_beyond_max_runs(island):
    jobs = island.actors("jobs", Watched, max_runs=1)
    blocking = jobs["a"].wait.start()
    island.advance(0)
    watching = jobs["watcher"].watch.start("b")
    island.advance(0)
    jobs["b"].wait.start()
    island.advance(0)
    blocking.signal("go")
    until(lambda: "look" in starts(island))
    awaited = [key for each in island._hosts._services.values() for key in each.awaited_keys()]
    island.map("gates").put("all", True)
    watching.result(10)
    assert awaited == []


def test_a_deletion_that_a_step_waits_for_lets_the_run_before_it_start(island):
    island.actors("jobs", Watched, max_runs=1)["a"].remove.start("b")
    until(lambda: starts(island) == ["b"])


@pytest.mark.parametrize("is_killed", [False, True])
def test_children_that_outlast_their_parents_host_keep_their_capacity(island, is_killed):
    children = island.actors("children", Job)
    jobs = island.actors("jobs", Watched, limits={"children": Limit(at_once=2)})
    parent = jobs["a"].fan_out.start(5)
    island.advance(0)
    if is_killed:
        island.kill_hosts()
    else:
        island.actors("jobs", Watched, drain_s=77)
    island.advance(0)
    assert children.status().runs == {"waiting": 2}
    while waiting := children.runs("waiting"):
        children.run(waiting[0].key, waiting[0].id).signal("go", waiting[0].key)
        island.advance(0)
    assert parent.result(10) == list(range(5))


def test_a_step_that_kills_its_hosts_is_given_up_although_it_waits_in_between(island, monkeypatch):
    monkeypatch.setattr(steps, "MAX_LOSSES", 2)
    jobs = island.actors("jobs", Job, limits={"model": Limit(per_minute=1)})
    (run,) = start_gated(jobs, "a")
    until(lambda: starts(island))
    island.kill_hosts()
    until(lambda: use(jobs) == (0, 1) and run.status().state == "waiting")
    island.kill_hosts()  # so that the offer finds it in no host's memory
    island.advance(61_000, hanging=gated)
    until(lambda: len(starts(island)) == 2)
    island.kill_hosts()
    island.map("gates").put("all", True)
    with pytest.raises(paxos_ray.HostCrashed):
        run.result(10)


@pytest.mark.parametrize("name", [name for name in ActorStore.changes if "commit" in name])
def test_each_kind_of_commit_is_known_to_run_the_code_of_deployed_objects(name):
    """A citizen with another version of Python must not apply it."""
    message = SentRow(0, "counter", "add", (b"",), 0, 0)
    commit = tuple(Commit("host", *[[]] * 8)._replace(messages=[tuple(message)]))
    arguments = {
        "commit_turns": ("host", [], {"messages": [tuple(message)]}),
        "commit": commit,
        "commit_with_items": (commit, [], []),
        "commit_with_permits": (commit, [], [], [], [], []),
    }
    assert sends_to_code(("jobs", f"actors.{name}", arguments[name]))


def test_many_awaited_runs_are_admitted_in_small_entries(monkeypatch):
    monkeypatch.setattr(awaited_work, "_PAUSE_PER_KEY_S", 0)
    keys = list(map(str, range(5_000)))
    admitted = []

    async def ask(operation):
        _, _, (asked,) = operation
        assert len(asked) <= 500
        if is_change(operation):
            admitted.extend(asked)
        return asked

    asyncio.run(awaited_work.admit_awaited("jobs", ask, lambda: keys))
    assert admitted == keys


def test_a_wait_that_has_ended_meanwhile_admits_no_later_run_of_its_actor():
    awaited, admitted = ["ended", "open"], []

    async def ask(operation):
        _, _, (asked,) = operation
        if is_change(operation):
            admitted.extend(asked)
        elif asked:
            awaited.remove("ended")
        return asked

    asyncio.run(awaited_work.admit_awaited("jobs", ask, awaited.copy))
    assert admitted == ["open"]


def test_a_commit_requests_permits_for_a_limited_number_of_steps_per_run(island, monkeypatch):
    monkeypatch.setattr(permits, "MAX_ASKED", 10)
    apply_permits, asked = ActorStore._apply_permits, []

    def count_and_apply(store, context, host, rows):
        asked.append(sum(bool(row.permit) for row in rows))
        return apply_permits(store, context, host, rows)

    monkeypatch.setattr(ActorStore, "_apply_permits", count_and_apply)
    jobs = island.actors("jobs", Job, limits={"model": Limit(at_once=5)})
    assert jobs["a"].many(40) == sum(range(40))
    assert max(asked) == 10
