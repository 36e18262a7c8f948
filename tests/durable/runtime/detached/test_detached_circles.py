"""Circles of calls that lead through detached steps."""

import pytest

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.durable.runtime.detached import process_waits
from paxos_ray.machines.actors.schema.keys import encode_key
from tests.durable import outside
from tests.support.soon import SOON_S, until


def call(key, method, *args, before="", after=""):
    from tests.durable import outside

    if before:
        outside.hold(before)
    result = getattr(context().actors[key], method)(*args)
    if after:
        outside.hold(after)
    return result


class Node:
    def touch(self):
        return "touched"

    def ask(self, key):
        return context().actors[key].touch()

    def hold(self):
        from tests.durable import outside

        outside.hold("method")

    @workflow
    async def detach(self, *args, **holds):
        return await step.options(detached=True)(call, *args, **holds)


@pytest.fixture
def nodes(island, monkeypatch):
    monkeypatch.setattr(process_waits, "INTERVAL_S", 0.02)
    return island.actors("nodes", Node, hosts=1)


@pytest.mark.parametrize("call", [("a", "touch"), ("b", "ask", "a")])
def test_a_call_that_leads_back_to_the_run_is_rejected(nodes, call):
    with pytest.raises(paxos_ray.CircularCall):
        nodes["a"].detach.start(*call).result(SOON_S)


def test_two_detached_steps_do_not_wait_for_each_other(nodes):
    runs = [nodes[own].detach.start(other, "touch", before=own) for own, other in ("ab", "ba")]
    for key in "ab":
        outside.wait(key)
    for key in "ab":
        outside.release(key)
    errors = []
    for run in runs:
        try:
            run.result(SOON_S)
        except paxos_ray.CircularCall as error:
            errors.append(str(error))
    assert "nodes['a']" in errors[0]
    assert "nodes['b']" in errors[0]


def test_a_wait_that_has_ended_since_its_report_is_not_a_cycle(island, nodes, monkeypatch):
    run = nodes["a"].detach.start("b", "hold", after="step")
    (host,) = island._client.link.hosts._services.values()
    until(lambda: host.waits_for(encode_key("a")).targets)
    monkeypatch.setattr(process_waits, "_TIMEOUT_S", 0.05)
    monkeypatch.setattr(host, "note_waits", lambda *_: False)  # further reports are lost
    outside.release("method")
    outside.wait("step")
    asked = nodes["b"].ask.remote("a")
    until(lambda: asked.done() or not host.waits_for(encode_key("a")).targets)
    outside.release("step")
    run.result(SOON_S)
    assert asked.result(SOON_S) == "touched"
