"""Citizens without the state release their logs before they ask for a snapshot, as they do while
they copy a state file."""

from typing import Any

import pytest

from tests.simulator.schedules.disks import ScheduleWithDisks
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.world.random_world import RandomWorld

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", [Schedule, ScheduleWithDisks])
def test_all_checks_pass(kind: type[Schedule], monkeypatch: pytest.MonkeyPatch) -> None:
    fetch, released = RandomWorld._fetch, []

    def release_and_fetch(world: RandomWorld, citizen: Any) -> None:
        if citizen.alive:
            before = len(citizen.legislator.log)
            citizen.legislator.release_log(citizen.now)
            released.append(before - len(citizen.legislator.log))
        fetch(world, citizen)

    monkeypatch.setattr(RandomWorld, "_fetch", release_and_fetch)
    for seed in range(30):
        summary = kind(seed).run()
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
    assert sum(map(bool, released)) > 30
