"""Only the objects concerned are notified that a session ends, with the same results as if all
were."""

import pickle
import random
from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import (
    encode_batch,
    encode_close,
    encode_open,
    encode_pass,
    encode_raise,
)
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY, Standard

KINDS = ("barrier", "counter", "election", "lock", "map", "queue", "semaphore", "sequence")
ASKS: dict[str, list[tuple[str, tuple[Any, ...]]]] = {
    "barrier": [("arrive", (3, True)), ("arrive", (3, False))],
    "election": [("campaign", ("here", 40))],
    "lock": [("acquire", ()), ("acquire", (30,))],
    "map": [("put", ("a", 1, None, True)), ("put", ("b", 1, 25, True)), ("put", ("c", 1))],
    "queue": [("put", (1,)), ("take", ()), ("take", (35,)), ("clear", ())],
    "semaphore": [("resize", (3,)), ("acquire", (2,)), ("acquire", (1, 20))],
}


def tell_everybody(patch: pytest.MonkeyPatch) -> None:
    """Remove the record of the sessions' belongings, so that every object is notified of each
    end."""
    patch.setattr(Standard, "owned", None)


def run_history(log: Any, seed: int) -> list[Any]:
    """Return the results of entries that create and retire objects and end many sessions at the
    same time."""
    rng = random.Random(seed)
    outcomes: list[Any] = []
    calls: dict[Position, int] = {}

    def append(body: bytes) -> Position:
        log.stamp += rng.choice((0, 0, 1, 1, 5, 60))
        applied = log.append(body)
        outcomes.append((applied, log.replica.due(), log.replica.digest()))
        return applied.position

    def call(session: Position, name: str, method: str, arguments: tuple[Any, ...]) -> None:
        calls[session] += 1
        append(encode_batch(session, calls[session], 0, [(name, method, arguments)]))

    registrar = append(encode_open(10**6))
    calls[registrar] = 0
    for name, kind in zip("abcdefgh", KINDS, strict=True):
        call(registrar, "", "create", (name, kind))
    for _ in range(200):
        name, what = rng.choice("abcdefgh"), rng.random()
        kind = log.replica.objects().get(name, "")
        if what < 0.05:
            call(registrar, "", "create", (name, rng.choice(KINDS)))
        elif what < 0.07:
            call(registrar, "", "retire", (name,))
        elif what < 0.25:
            calls[append(encode_open(rng.choice((50, 100, 300))))] = 0
        elif what < 0.3:
            append(encode_close(rng.choice(list(calls)[1:] or [Position(9, 9)])))
        elif what < 0.35:
            copy = Replica()
            copy.restore(log.replica.snapshot())
            log.replica = copy
        elif kind in ASKS:
            call(rng.choice(list(calls)[-5:]), name, *rng.choice(ASKS[kind]))
    return outcomes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_notifying_only_the_objects_concerned_has_the_same_results(
    new_log: Any, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = run_history(new_log(), seed)
    assert any(event.index < 0 for applied, *_ in outcomes for event in applied.events)
    tell_everybody(monkeypatch)
    assert run_history(new_log(), seed) == outcomes


MANY = 2_500


@pytest.fixture
def level_3(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_ray.machines.replica.replica.LEVEL", Feature.PAGED_STATE)


def drained(log: Any, reload: bool = False) -> tuple[list[int], list[Any]]:
    """Append entries that let time pass until nothing is due. Return how many things expired before
    each entry, and the items in the queue. With `reload`, a replica restored from a snapshot
    continues after each entry."""
    counts = []
    while True:
        events = log.append(encode_pass()).events
        counts.append(sum(event.value[0] in ("ended", "expired") for event in events))
        due = log.replica.due()
        if due is None or due > log.stamp:
            return counts, log.replica.query("q", "peek", (MANY,))
        if reload:
            other = Replica()
            other.restore(pickle.loads(pickle.dumps(log.replica.snapshot())))
            assert other.digest() == log.replica.digest()
            log.replica = other


def many_taken(log: Any, level: int, sessions: int, lease_ms: int | None) -> None:
    """Put `MANY` items into a queue, and let `sessions` sessions take equal shares of them."""
    log.replica.level = level
    lasts = log.open(10**6)
    log.batch(lasts, 1, [("q", "queue.put", (item, item % 3)) for item in range(MANY)])
    share = MANY // sessions
    for _ in range(sessions):
        log.batch(log.open(1_000), 1, [("q", "take", (lease_ms,))] * share)


@pytest.mark.slow
@pytest.mark.usefixtures("level_3")
@pytest.mark.parametrize("sessions", [1, MANY // 2])
@pytest.mark.parametrize("lease_ms", [None, 500])
def test_a_mass_expiry_continues_before_the_next_entries(
    new_log: Any, sessions: int, lease_ms: int | None
) -> None:
    ends = []
    for level, reload in ((2, False), (Feature.PAGED_STATE, False), (Feature.PAGED_STATE, True)):
        log = new_log()
        many_taken(log, level, sessions, lease_ms)
        log.stamp += 700 if lease_ms else 1_001
        ends.append(drained(log, reload))
    (before, items), *later = ends
    assert before == [MANY]
    assert len(items) == MANY
    assert all(end == later[0] for end in later)
    assert max(later[0][0]) <= 2 * MAX_ENDED_PER_ENTRY
    assert sum(later[0][0]) == MANY
    assert later[0][1] == items


def test_a_restored_replica_ends_a_session_like_the_others(log: Any) -> None:
    """The session has used very many locks, and holds one of them."""
    log.append(encode_raise(LEVEL, ()))
    ends, other = log.open(1_000), log.open(10**9)
    names = [f"lock {number}" for number in range(MAX_ENDED_PER_ENTRY + 100)]
    calls = [
        (name, *call) for name in names for call in (("lock.acquire", ()), ("lock.release", (1,)))
    ]
    log.batch(ends, 1, [*calls, (names[-1], "lock.acquire", ())])
    twin = Replica()
    twin.restore(pickle.loads(pickle.dumps(log.replica.snapshot())))
    ask = (names[-1], "lock.acquire", (None, False))
    (reply,) = log.batch(other, 1, [ask], stamp=5_000)
    applied = twin.apply(log.entries[-1])
    assert applied is not None and applied.replies == [reply]
    assert reply.value == (True, 3) and twin.digest() == log.replica.digest()
