"""All citizens publish the same events, and it is detected if they do not."""

from typing import Any

import pytest

from paxos_ray.machines.context import Context
from paxos_ray.machines.replica.event_buffer import EventRing
from tests.simulator.workloads.object_schedule import ObjectSchedule, run_objects
from tests.simulator.workloads.replica_application import EVENT_BYTES, ReplicaApplication


@pytest.mark.slow
def test_all_citizens_publish_the_same_events_even_after_a_snapshot() -> None:
    published = late = trimmed = 0
    for seed in range(12):
        schedule = ObjectSchedule(seed)
        assert schedule.run().failure is None
        rings = [
            citizen.application.ring
            for citizen in schedule.world.living()
            if isinstance(citizen.application, ReplicaApplication) and citizen.stateful
        ]
        published += sum(len(ring.groups()) for ring in rings)
        late += len({ring.earliest for ring in rings}) > 1
        trimmed += any(ring.weight > EVENT_BYTES - 2_000 for ring in rings)
    assert published > 150
    assert late > 6, "citizens began at different places"
    assert trimmed > 3, "more was published than is kept"


def test_other_events_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    publish, count = Context.publish, 0

    def at_times(self: Context, event: Any, key: Any = None) -> None:
        nonlocal count
        count += 1
        if count % 50:
            publish(self, event, key)

    monkeypatch.setattr(Context, "publish", at_times)
    assert "same events" in (run_objects(seed).failure for seed in range(6))


def test_a_ring_that_forgets_where_it_starts_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def forgetful(self: EventRing, earliest: Any) -> None:
        restart(self, earliest)
        self.earliest = type(earliest)(0, 0)

    restart = EventRing.restart
    monkeypatch.setattr(EventRing, "restart", forgetful)
    assert "same events" in (run_objects(seed).failure for seed in range(6))
