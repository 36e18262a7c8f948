"""A queue with many items: clearing it, and its snapshots."""

import pickle
from random import Random
from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MANY_EVENTS, MISSED, Context, Event
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.paging.deferred_free import set_release_handler
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.values.digest import digest
from paxos_ray.machines.values.paged_snapshot import snapshot_level

SESSIONS = Position(1, 1), Position(1, 2)


class Log:
    """Makes each call on two queues, one entry per call. `reload` replaces the second queue by one
    that is restored from a snapshot of the first."""

    def __init__(self, level: int = 2) -> None:
        self.queue, self.other = Queue(), Queue()
        self.stamp = self.entry = 0
        self.level = level

    def call(self, session: Position, method: str, *arguments: Any) -> Any:
        """Return the result, which must be the same for both queues. `events` are the published
        ones."""
        self.entry += 1
        outcomes = []
        for queue in (self.queue, self.other):
            events: list[Event] = []
            context = Context(Position(2, self.entry), self.stamp, session, events=events)
            try:
                if method in ("tick", "session_ended"):
                    result = getattr(queue, method)(*arguments, context)
                else:
                    result = queue.apply(method, arguments, context)
            except MachineError as error:
                result = str(error)
            outcomes.append((result, events))
        assert outcomes[0] == outcomes[1]
        self.events = outcomes[0][1]
        return outcomes[0][0]

    def reload(self) -> None:
        """Replace the second queue by one that is restored from a snapshot of the first."""
        with snapshot_level(self.level):
            snapshot = self.queue.snapshot()
        self.other = Queue()
        self.other.restore(pickle.loads(pickle.dumps(snapshot)))


@pytest.mark.slow
@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("seed", range(5))
def test_a_restored_queue_behaves_like_the_original(level: int, seed: int) -> None:
    random, log = Random(seed), Log(level)
    for _ in range(12):
        for _ in range(random.choice((0, 50, 900))):
            log.call(SESSIONS[0], "put", random.random(), random.randrange(5))
        deliveries = []
        for _ in range(random.choice((3, 40, 700))):
            session = random.choice(SESSIONS)
            lease = random.choice((None, 5, 50))
            deliveries.append((session, log.call(session, "take", lease)[1]))
        for session, number in random.sample(deliveries, len(deliveries) // 3):
            log.call(session, random.choice(("acknowledge", "release")), number)
        if random.random() < 0.4:
            log.reload()
        draw = random.random()
        if draw < 0.4:
            ready = log.queue.query("ready", ())
            assert log.call(SESSIONS[0], "clear") == ready
        elif draw < 0.5:
            log.call(SESSIONS[0], "session_ended", random.choice(SESSIONS))
        log.stamp += random.choice((1, 10, 60))
        log.call(SESSIONS[0], "tick")
        for query in (("peek", 10**20), ("deliveries",), ("waiters",), ("size",)):
            answers = [each.query(query[0], query[1:]) for each in (log.queue, log.other)]
            assert answers[0] == answers[1]
        assert digest(log.queue.snapshot()) == digest(log.other.snapshot())


def test_taken_items_are_not_cleared_and_return_to_their_place() -> None:
    log = Log()
    for item in range(2_000):
        log.call(SESSIONS[0], "put", item, item % 3)
    for _ in range(1_000):
        log.call(SESSIONS[1], "take")
    assert log.call(SESSIONS[0], "clear") == 1_000
    assert len(log.events) == 1_000
    assert log.events[0].value == ("cleared", 1_001)  # all of priority 0 are taken, and 333 of 1
    assert [log.queue.query(each, ()) for each in ("size", "ready", "taken")] == [1_000, 0, 1_000]
    log.call(SESSIONS[0], "put", "new", 1)
    log.call(SESSIONS[0], "session_ended", SESSIONS[1])
    peeked = log.queue.query("peek", (2_000,))
    assert [(item[2], item[0]) for item in peeked] == sorted((item[2], item[0]) for item in peeked)
    assert len(peeked) == 1_001


def test_clearing_very_many_items_publishes_no_single_events() -> None:
    log = Log()
    for item in range(MANY_EVENTS + 1):
        log.call(SESSIONS[0], "put", item)
    log.call(SESSIONS[0], "take")
    assert log.call(SESSIONS[0], "clear") == MANY_EVENTS
    assert log.events[0].value == ("cleared", 2)
    for item in range(MANY_EVENTS + 1):
        log.call(SESSIONS[0], "put", item)
    assert log.call(SESSIONS[0], "clear") == MANY_EVENTS + 1
    assert [event.value for event in log.events] == [MISSED]
    assert log.queue.query("size", ()) == 1


def test_a_snapshot_pickles_as_earlier_releases_read_it() -> None:
    log = Log()
    for item in ("a", ["b"], 3):
        log.call(SESSIONS[0], "put", item, -1)
    log.call(SESSIONS[0], "take", 50)
    log.call(SESSIONS[1], "take")
    log.call(SESSIONS[1], "release", 2)
    expected: dict[str, Any] = {
        "configured": False,
        "limit": None,
        "last": (2, 3),
        "items": {1: ("a", -1, 1, 1), 2: (["b"], -1, 1, None), 3: (3, -1, 0, None)},
        "taken": {1: ((1, 1), 1, 50)},
        "waiting": {},
    }
    assert pickle.loads(pickle.dumps(log.queue.snapshot())) == expected
    for _ in range(3):
        log.call(SESSIONS[0], "take")
    expected["last"] = (5, 3)
    expected["items"] = {1: ("a", -1, 1, 1), 2: (["b"], -1, 2, 3), 3: (3, -1, 1, 4)}
    expected["taken"] |= {3: ((1, 1), 2, None), 4: ((1, 1), 3, None)}
    expected["waiting"] = {5: ((1, 1), None)}
    snapshot = pickle.loads(pickle.dumps(log.queue.snapshot()))
    assert snapshot == expected
    assert list(snapshot["items"]) == [1, 2, 3]


def test_a_retired_queue_is_freed_in_pieces(log: Any) -> None:
    released: list[Any] = []
    session = log.open()
    puts = [("q", "queue.put", (item,)) for item in range(600)]
    log.batch(session, 1, puts)
    set_release_handler(released.append)
    try:
        log.batch(session, 601, [("", "retire", ("q",))])
    finally:
        set_release_handler(None)
    assert 600 in [len(each) for each in released if isinstance(each, Pages)]
    assert sum(each.let_go() for each in released) >= 2
