"""A few seeds of `drawn_families`, and faults that it must find."""

import pytest

from paxos_ray.island.bulk import Bulk
from paxos_ray.machines.actors.runs.dependencies import Dependencies
from paxos_ray.machines.actors.runs.records import ActorRuns
from tests.durable import drawn_families

pytestmark = pytest.mark.slow


def a_caught_error_is_forgotten(patch):
    patch.setattr(Dependencies, "note_delivery", lambda *_: None)


def each_retry_may_move(patch):
    retry = ActorRuns.retry

    def retry_and_move(runs, context, run, may_move, *options):
        retry(runs, context, run, True, *options)

    patch.setattr(ActorRuns, "retry", retry_and_move)


def a_needed_child_is_deleted(patch):
    patch.setattr(Dependencies, "is_needed", lambda *_: False)


def children_are_cancelled_first(patch):
    patch.setattr(Bulk, "_ancestors_of", lambda _, runs: {run.number: () for run in runs})
    patch.setattr(Dependencies, "awaits_cancellation", lambda *_: False)


def a_cancellation_misses_failed_runs(patch):
    patch.setattr(Bulk, "find_open", Bulk.find)


FAULTS = [
    (a_caught_error_is_forgotten, "tries to charge although it was replaced", 1),
    (each_retry_may_move, "is pinned, but has moved for 'charge'", 10),
    (a_needed_child_is_deleted, "has got the error UnknownRun", 21),
    (children_are_cancelled_first, "is failed after its cancellation", 73),
    (a_cancellation_misses_failed_runs, "although it was cancelled", 19),
]


@pytest.mark.parametrize("seed", sorted({seed for _, _, seed in FAULTS}))
def test_the_effects_of_random_families_obey_the_rules(seed):
    drawn_families.check(seed)


def failure_of(seed):
    try:
        drawn_families.check(seed)
    except AssertionError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(("plant", "finding", "first_seed"), FAULTS)
def test_a_planted_fault_is_found(monkeypatch, plant, finding, first_seed):
    """The first seed finds it, unless the threads take an unusual order."""
    plant(monkeypatch)
    assert any(finding in failure_of(seed) for seed in range(first_seed, first_seed + 200))


@pytest.mark.parametrize("seed", [-1, -2, -3])
def test_erasing_random_families_leaves_no_row(seed):
    drawn_families.check(seed)
