"""The tenant, the priority and the tags of a run, and what its children inherit."""

import pickle
from enum import Enum

import numpy
import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.durable.data.values import MESSAGE_BYTES
from tests.support.soon import SOON_S

ACME = {"tenant": "acme", "priority": -3, "tags": {"order": "17"}}


def start(method):
    method.start()


class Job:
    def plain(self):
        context().actors["child"].leaf.options(**ACME).start()

    @workflow
    async def leaf(self, ballast=b""):
        return len(ballast)

    @workflow
    async def flaky(self, is_continued=False):
        if not is_continued:
            context().continue_as_new(is_continued=True)
        raise ValueError("it fails")

    @workflow
    async def parent(self, way, group="jobs", **options):
        method = context().island.actors(group)["child"].leaf.options(**options)
        if way == "start":
            method.start()
        elif way == "send":
            method.send()
        elif way == "call":
            await step(method)
        else:
            await step.options(detached=way == "detached")(start, method)
        await context().receive("go")


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Job)


def attributes(status):
    return {"tenant": status.tenant, "priority": status.priority, "tags": status.tags}


def child_in(island, group="jobs"):
    island.advance(0)
    (child,) = [each for each in island.actors(group).runs() if each.key == "child"]
    return attributes(child)


def rows(island):
    return len(island._server._replica._objects.messages.stores["jobs"]._tables.run_attributes)


def test_a_run_without_options_has_the_defaults_and_takes_no_row(island, jobs):
    status = jobs["a"].leaf.start().status()
    assert attributes(status) == {"tenant": None, "priority": 0, "tags": {}}
    assert rows(island) == 0


@pytest.mark.parametrize("size", [0, 2 * MESSAGE_BYTES])
def test_a_run_has_its_options_until_it_is_deleted(island, jobs, size):
    run = jobs["a"].leaf.options(run_id="r", **ACME).start(bytes(size))
    assert run.result(SOON_S) == size
    assert attributes(run.status()) == attributes(jobs.runs()[0]) == ACME
    assert len({run.status(), run.status()}) == 1
    run.delete()
    assert rows(island) == 0
    assert jobs["a"].leaf.options(run_id="r").start().status().tenant is None


def test_they_outlast_a_continuation_a_snapshot_and_a_retry(island, jobs):
    run = jobs["a"].flaky.options(**ACME).start()
    island.advance(0)
    with island._server._lock:
        replica = island._server._replica
        replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    island.kill_hosts()
    run.retry()
    island.advance(0)
    assert (run.status().state, attributes(run.status())) == ("failed", ACME)


def test_a_run_that_exists_keeps_its_own(jobs):
    jobs["a"].leaf.options(run_id="r", **ACME).start()
    again = jobs["a"].leaf.options(run_id="r", tenant="other").start()
    assert attributes(again.status()) == ACME


def test_options_add_up_and_survive_pickling(jobs):
    method = jobs["a"].leaf.options(tenant="acme", priority=5).options(priority=-3)
    method = pickle.loads(pickle.dumps(method)).options(tags={"order": "17"})
    assert attributes(method.start().status()) == ACME


def test_a_method_can_start_a_run_with_them(island, jobs):
    jobs["a"].plain()
    assert child_in(island) == ACME


def test_on_a_full_island_a_message_that_starts_one_waits(island, jobs):
    jobs["a"].leaf()
    jobs["a"].plain.options(delay_ms=1_000).send()
    island.map("ballast").put("a", bytes(3 << 20))
    island.set_quota(1 << 20)
    with pytest.warns(paxos_ray.testing.UnheardError, match="IslandFull"):
        island.advance(1_000)
    assert len(jobs.runs()) == 1
    island.set_quota(None)
    island.advance(120_000)
    assert child_in(island) == ACME


@pytest.mark.parametrize("group", ["jobs", "others"])
@pytest.mark.parametrize("way", ["start", "send", "call", "step", "detached"])
def test_a_child_inherits_the_tenant_and_the_priority(island, jobs, way, group):
    island.actors("others", Job)
    jobs["a"].parent.options(**ACME).start(way, group)
    assert child_in(island, group) == {**ACME, "tags": {}}


@pytest.mark.parametrize(
    "own", [{"tenant": "other"}, {"priority": 0}, {"tags": {"page": "2"}}], ids=str
)
def test_the_options_of_a_child_replace_what_it_inherits(island, jobs, own):
    run = jobs["a"].parent.options(**ACME).start("start", in_parents_place=True, **own)
    assert child_in(island) == {**ACME, "tags": {}, **own}
    island.kill_hosts()
    run.signal("go")
    run.result(SOON_S)
    assert len(jobs.runs()) == 2


def test_a_delayed_child_inherits_from_a_parent_that_is_gone(island, jobs):
    run = jobs["a"].parent.options(**ACME).start("send", delay_ms=60_000)
    run.signal("go")
    run.result(SOON_S)
    run.delete()
    island.advance(60_000)
    assert child_in(island) == {**ACME, "tags": {}}
    assert rows(island) == 1


def test_a_cancelled_message_leaves_no_row(island, jobs):
    run = jobs["a"].parent.options(**ACME).start("send", delay_ms=60_000)
    island.advance(0)
    assert rows(island) == 2
    run.cancel(children=True)
    island.advance(0)
    assert rows(island) == 1


def test_enums_and_numpys_values_count_as_plain_ones(jobs):
    tenant = Enum("Customer", {"ACME": "acme"}, type=str).ACME
    options = {"tenant": tenant, "priority": numpy.int8(-3), "tags": {"order": numpy.str_("17")}}
    status = jobs["a"].leaf.options(**options).start().status()
    assert attributes(status) == ACME
    assert type(status.tenant) is str


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"tenant": ""}, "1 to 200 characters"),
        ({"tenant": "x" * 201}, "not 201"),
        ({"tenant": 17}, "must be a string"),
        ({"priority": 1_001}, "from -1000"),
        ({"priority": -1_001}, "from -1000"),
        ({"priority": 1.5}, "whole number"),
        ({"priority": True}, "whole number"),
        ({"tags": ["order"]}, "dict of strings"),
        ({"tags": {"order": 17}}, "'order' must be a string"),
        ({"tags": {"": "17"}}, "name of a tag"),
        ({"tags": {"a=b": "17"}}, "must not contain"),
        ({"tags": {"order": "x" * 201}}, "not 201"),
        ({"tags": {str(number): "" for number in range(17)}}, "at most 16"),
    ],
)
def test_bad_options_are_rejected(jobs, options, text):
    with pytest.raises(paxos_ray.InvalidArgument, match=text):
        jobs["a"].leaf.options(**options)


def test_they_need_a_start(jobs):
    method = jobs["a"].leaf.options(tenant="acme")
    for call in (method, method.remote, method.send):
        with pytest.raises(paxos_ray.InvalidArgument, match="apply only to start"):
            call()
    assert jobs.runs() == []
