"""Operations are applied exactly once: right histories are accepted, and faults described."""

from dataclasses import replace

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.simulation.histories.exactly_once import Attempt, find_violations
from tests.simulator.workloads.reference_replay import ReferenceReplay

FIRST, SECOND = Position(1, 1), Position(1, 2)
ADD = ("x", "increment", (1,))


def log(*bodies: tuple[int, bytes]) -> list[Entry]:
    """A log in which two sessions with a lifetime of 100 ms are opened at 0, followed by these
    entries with their stamps."""
    opened = [(0, encode_open(100)), (0, encode_open(100))]
    entries, previous = [], NOTHING
    for number, (stamp, body) in enumerate([*opened, *bodies], 1):
        entries.append(Entry(Position(1, number), previous, stamp, body))
        previous = entries[-1].position
    return entries


def batch(session: Position, first: int, count: int = 1, stamp: int = 0) -> tuple[int, bytes]:
    return stamp, encode_batch(session, first, first - 1, [ADD] * count)


def attempt(*operation_ids: tuple[Position, int], result: int | None = None) -> Attempt:
    return Attempt("a", ADD, operation_ids, result is not None, result)


def test_a_duplicate_is_applied_once() -> None:
    replay = ReferenceReplay(log(batch(FIRST, 1), batch(FIRST, 1, 2)))
    assert replay.states == {"x": 2}
    correct = [attempt((FIRST, 1), result=1), attempt((FIRST, 2), result=2)]
    assert find_violations(replay.applied, correct) == []
    assert find_violations(replay.applied, [correct[0], attempt((FIRST, 2))]) == []


def test_a_gap_and_an_expired_session_apply_nothing() -> None:
    late = batch(FIRST, 1, stamp=101)
    replay = ReferenceReplay(log(batch(FIRST, 2), batch(SECOND, 1, stamp=90), late))
    assert list(replay.applied) == [(SECOND, 1)]
    kept = ReferenceReplay(log(batch(FIRST, 1, stamp=90), batch(FIRST, 2, stamp=190)))
    assert kept.states == {"x": 2}


def test_faults_are_described() -> None:
    replay = ReferenceReplay(log(batch(FIRST, 1), batch(SECOND, 1)))
    once = attempt((FIRST, 1), result=1), attempt((SECOND, 1), result=2)
    assert find_violations(replay.applied, once) == []
    for attempts, message in (
        ([attempt((FIRST, 1), (SECOND, 1))], "is applied 2 times, at 1/3, 1/4"),
        ([*once, attempt((FIRST, 2), result=3)], "was acknowledged and is not applied"),
        ([once[0], attempt((SECOND, 1), result=1)], "returned 1 instead of 2"),
        ([once[0]], "belongs to no client"),
        ([replace(once[0], call=("y", "increment", (1,))), once[1]], "is in the log as"),
        ([*once, attempt((FIRST, 1))], "were both sent as 1 of session 1/1"),
    ):
        (fault,) = find_violations(replay.applied, attempts)
        assert message in fault
