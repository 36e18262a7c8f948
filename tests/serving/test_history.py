"""After a restart, a citizen has the entries and events that it had at its checkpoint."""

import pickle

import pytest

from paxos_ray.core import Entry, Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.replica.replica import Applied, Replica
from paxos_ray.serving.applied_log import AppliedLog, copy_history, restore_history
from paxos_ray.serving.event_feed import EventFeed
from paxos_ray.serving.log_tail import LogTail

LAST = 1_200


def begun(limit: int, at: int) -> AppliedLog:
    log = AppliedLog(Replica(), LogTail(limit), EventFeed(limit), lambda: None)
    log.replica.applied = Position(1, at)
    log.restart()
    return log


def advance(log: AppliedLog, numbers: range) -> AppliedLog:
    for number in numbers:
        position = Position(1, number)
        value = MISSED if number == LAST - 9 else ("put", number)
        event = Event(position, 0, "early" if number < 5 else "ab"[number % 2], "key", value)
        entry = Entry(position, Position(1, number - 1), number, b"body")
        log.store(entry, Applied(position, [], 1, [event]))
    return log


def answers(log: AppliedLog) -> list[object]:
    places = [Position(1, number) for number in (0, 4, 700, LAST - 10, LAST - 3, LAST)]
    ring, names = log.event_feed.ring, ("early", "a", "b", "silent")
    return [
        (ring.earliest, ring.weight, log.tail.weight),
        [log.tail.after(since, LAST, 1 << 30) for since in places],
        [ring.sight(since, name).pick(None, 1 << 30) for since in places for name in names],
    ]


@pytest.mark.parametrize(("before", "after"), [(10**7, 10**7), (9_000, 9_000), (10**7, 9_000)])
def test_readers_get_the_same_responses_within_the_current_limits(before: int, after: int) -> None:
    earlier, later = range(1, LAST + 1), range(LAST + 1, LAST + 3)
    old, new = advance(begun(before, 0), earlier), begun(after, LAST)
    parts = copy_history(old)
    advance(old, later)  # while the checkpoint is being written
    restore_history(new, pickle.loads(pickle.dumps(list(parts))))
    assert answers(advance(new, later)) == answers(
        advance(advance(begun(after, 0), earlier), later)
    )


@pytest.mark.parametrize(("size", "is_copied"), [(10, True), (100_000, False)])
def test_the_tail_does_not_retain_a_shrunken_pickle_buffer(
    size: int, is_copied: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Thousands of them would fragment the heap."""
    pickled = pickle.dumps(bytes(size))
    monkeypatch.setattr("paxos_ray.serving.applied_log.encode_replies", lambda _: pickled)
    (record,) = advance(begun(1 << 20, 0), range(1, 2)).tail.records()
    assert record.replies == pickled
    assert (record.replies is not pickled) == is_copied
