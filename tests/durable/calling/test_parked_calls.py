"""Parked calls leave the capacity of their client, within bounds."""

import pytest

from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.shares import ParkedCalls
from paxos_ray.wire.errors import Overloaded


@pytest.fixture
def flow():
    return FlowControl(limit=100)


@pytest.fixture
def parked():
    return ParkedCalls()


@pytest.fixture
def park(parked, flow):
    def park(key, *weights):
        calls = [Call(key, "add", b"", Response(weight)) for weight in weights]
        for weight in weights:
            flow.force(weight)
        parked.park(calls, flow)
        return calls

    return park


def test_a_call_frees_its_capacity_once_and_still_counts_as_a_call(parked, flow, park):
    flow.force(5)
    calls = park("a", 10, 20) + park("b", 30)
    parked.park(calls, flow)
    assert (flow.weight, flow.calls) == (5, 4)
    assert [call.response.weight for call in calls] == [0, 0, 0]
    for call in calls:
        call.on_finished()
        assert call.on_finished is None
    park("c", 100)
    assert list(parked.gates) == ["c"]


def test_calls_beyond_four_limits_keep_their_capacity(flow, park):
    calls = park("a", 399, 1, 7)
    assert flow.weight == calls[-1].response.weight == 7
    assert calls[-1].on_finished is None


def test_actors_have_gates_while_the_calls_fill_the_limit(parked, park):
    (first,) = park("a", 99)
    assert parked.gates == {}
    small, other = park("b", 1, 1)
    gates = dict(parked.gates)
    assert sorted(gates) == ["a", "b"]
    with pytest.raises(Overloaded, match="waiting behind runs"):
        gates["a"].wait(0, 0)
    parked.park([first], FlowControl(100))
    small.on_finished()
    assert parked.gates == gates
    other.on_finished()
    assert parked.gates == {}
    assert all(gate.enter(1) for gate in gates.values())


def test_a_gate_opens_when_the_calls_of_its_actor_complete(parked, park):
    park("a", 150)
    (call,) = park("b", 1)
    gate = parked.gates["b"]
    assert not gate.enter(0)
    call.on_finished()
    assert list(parked.gates) == ["a"]
    assert gate.enter(0)
