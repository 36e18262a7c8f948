"""Which detached steps are moved off a node that does not respond."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from paxos_ray.hosting import step_actor
from paxos_ray.hosting.step_actor import StrandedSteps
from paxos_ray.transport.ray_internals import ActorRecord
from paxos_ray.wire.labels import NODE_ID

PENDING = ActorRecord({"CPU": 1}, "lost", None, is_pending=True)
RUNNING = PENDING._replace(is_pending=False)


@pytest.mark.parametrize(
    ("records", "has_room", "is_moved"),
    [
        ([PENDING, PENDING], True, True),
        ([PENDING], False, False),
        ([RUNNING], True, False),
        ([PENDING, RUNNING], True, False),
        ([PENDING._replace(node="healthy")], True, False),
        ([PENDING._replace(labels={NODE_ID: "in(lost,other)"})], True, False),
    ],
)
def test_only_a_step_that_has_not_started_and_fits_elsewhere_is_moved(
    records, has_room, is_moved, monkeypatch
):
    monkeypatch.setattr(step_actor, "CHECK_DELAYS_S", (0.0,))
    monkeypatch.setattr(step_actor, "actor_record", AsyncMock(side_effect=records))
    monkeypatch.setattr(step_actor, "is_node_silent", AsyncMock(side_effect="lost".__eq__))
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    steps = StrandedSteps(lambda *_: has_room)
    watch = steps.watch("train")
    assert asyncio.run(watch.is_stranded("the actor")) is is_moved
    assert not asyncio.run(watch.is_stranded("the actor")), "there was only one check"
    assert steps.watch("other").selector() == {}
    assert steps.watch("train").selector() == ({NODE_ID: "!in(lost)"} if is_moved else {})
    assert steps.watch("train").selector() == {}, "later attempts can use the node again"
