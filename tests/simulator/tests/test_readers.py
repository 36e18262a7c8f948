"""Sessions that read at any citizen get correct results, and planted bugs are found."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.core.log import NOTHING
from paxos_ray.machines.replica.replica import Replica
from tests.simulator.tests.readers import READ, Reader, ReaderSchedule
from tests.simulator.workloads.replica_application import ReplicaApplication

Replace = Callable[[Any, str, Any], None]


@pytest.mark.slow
def test_no_response_is_older_than_what_a_session_had_seen() -> None:
    answered = lost = 0
    for seed in range(60):
        schedule = ReaderSchedule(seed)
        summary = schedule.run()
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        reads = [o for o in schedule.seen.operations() if o.method == READ]
        answered += sum(read.returned is not None for read in reads)
        lost += sum(read.returned is None for read in reads)
    assert answered > 1_000
    assert lost > 20


def test_the_same_seed_is_the_same_run() -> None:
    first, second = ReaderSchedule(3), ReaderSchedule(3)
    assert first.run() == second.run()
    assert first.seen.operations() == second.seen.operations()


def asks_for_nothing(replace: Replace) -> None:
    """Any state is accepted."""
    replace(Reader, "since", lambda self: NOTHING)


def remembers_the_last(replace: Replace) -> None:
    """The position of the last response counts, not the highest. Responses may arrive in another
    order."""
    replace(Reader, "see", lambda self, position: setattr(self, "seen", position))


def restores_nothing(replace: Replace) -> None:
    """A new citizen reports that it has loaded a snapshot, and has no objects."""
    restore = ReplicaApplication.restore

    def forgetful(self: Any, snapshot: Any) -> None:
        restore(self, snapshot)
        self.replica = Replica()
        self.replica.applied = snapshot.applied

    replace(ReplicaApplication, "restore", forgetful)


@pytest.mark.parametrize(
    ("plant", "found_by"),
    [
        (asks_for_nothing, {"session"}),
        (remembers_the_last, {"session"}),
        (restores_nothing, {"one state", "exactly once"}),
    ],
)
def test_a_planted_bug_is_found(
    plant: Callable[[Replace], None], found_by: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch.setattr)
    for seed in range(150):
        failure = ReaderSchedule(seed).run().failure
        if failure is not None:
            assert failure in found_by, f"seed {seed}: {failure}"
            return
    pytest.fail("no schedule found the bug")
