"""Exactly once: the rules of sessions, and attacks on them."""

import pickle
import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.core.position import Position
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replica.sessions import Sessions, SessionState
from paxos_ray.machines.replies import ACKNOWLEDGED, EXPIRED, GAP, OK, RAISED, Reply
from paxos_ray.machines.values.paged_snapshot import snapshot_level

GONE = Reply(ACKNOWLEDGED, None)
LEFT_OUT = Reply(GAP, None)
CLOSED = Reply(EXPIRED, None)


def test_a_session_is_named_by_the_position_of_its_opening(log: Any) -> None:
    applied = log.append(encode_open(1_000))
    assert (applied.position, applied.replies, applied.events) == (Position(1, 1), [], [])
    log.govern()
    assert log.open() == Position(2, 1)


def test_a_retry_gets_the_first_response(log: Any, increment: Any) -> None:
    session = log.open()
    first = log.batch(session, 1, [increment("a", 5), increment("a"), increment("b")])
    assert first == [Reply(OK, 5), Reply(OK, 6), Reply(OK, 1)]
    assert log.batch(session, 1, [increment("a", 5), increment("a"), increment("b")]) == first
    assert log.replica.query("a", "value") == 6


def test_a_retry_that_overlaps_applies_only_what_is_new(log: Any, increment: Any) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a")] * 3)
    replies = log.batch(session, 2, [increment("a")] * 4)
    assert replies == [Reply(OK, 2), Reply(OK, 3), Reply(OK, 4), Reply(OK, 5)]
    assert log.replica.query("a", "value") == 5


def test_acknowledged_replies_are_deleted_but_operations_never_repeated(
    log: Any, increment: Any
) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a")] * 3)
    log.batch(session, 4, [increment("a")], acknowledged=2)
    late = log.batch(session, 1, [increment("a")] * 5)
    assert late == [GONE, GONE, Reply(OK, 3), Reply(OK, 4), Reply(OK, 5)]
    assert log.replica.query("a", "value") == 5


def test_a_late_acknowledgement_restores_nothing(log: Any, increment: Any) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a")] * 3)
    log.batch(session, 4, [increment("a")], acknowledged=3)
    log.batch(session, 2, [increment("a")], acknowledged=1)
    assert log.batch(session, 3, [increment("a")]) == [GONE]
    assert log.batch(session, 5, [increment("a")]) == [Reply(OK, 5)]


def test_an_acknowledgement_of_unapplied_operations_has_no_effect(log: Any, increment: Any) -> None:
    session = log.open()
    assert log.batch(session, 100, [increment("a")], acknowledged=99) == [LEFT_OUT]
    assert log.batch(session, 1, [increment("a")]) == [Reply(OK, 1)]
    assert log.batch(session, 1, [increment("a")]) == [Reply(OK, 1)]


def test_attack_26_a_gap_is_no_outcome(log: Any, increment: Any) -> None:
    """No operation of a call after a gap is applied. When sent again in order, each is applied
    once."""
    session = log.open()
    assert log.batch(session, 1, [increment("a")]) == [Reply(OK, 1)]
    assert log.batch(session, 3, [increment("a", 10), increment("b")]) == [LEFT_OUT] * 2
    assert log.replica.query("a", "value") == 1
    assert list(log.replica.objects()) == ["a"]
    replies = log.batch(session, 2, [increment("a", 100), increment("a", 10), increment("b")])
    assert replies == [Reply(OK, 101), Reply(OK, 111), Reply(OK, 1)]


def test_attack_26_late_copies_in_any_order_apply_each_once_and_in_order(
    log: Any, increment: Any
) -> None:
    session = log.open()
    bodies = [encode_batch(session, n, 0, [increment("a", 10**n)]) for n in range(1, 5)]
    for body in (bodies[3], bodies[0], bodies[2], bodies[0], bodies[1], bodies[3], bodies[2]):
        log.append(body)
    assert log.replica.query("a", "value") == 1_110
    log.append(bodies[3])
    assert log.replica.query("a", "value") == 11_110
    # in another order, some intermediate value would not be a sum of the first operations
    replies = log.batch(session, 1, [increment("a")] * 4)
    assert [reply.value for reply in replies] == [10, 110, 1_110, 11_110]


def test_attack_11_a_late_copy_of_the_opening_opens_another_session(
    log: Any, increment: Any
) -> None:
    opening = encode_open(1_000)
    session = log.append(opening, stamp=0).position
    work = encode_batch(session, 1, 0, [increment("a")])
    assert log.append(work, stamp=0).replies == [Reply(OK, 1)]
    another = log.append(opening, stamp=5_000).position
    assert another != session
    assert log.append(work, stamp=5_000).replies == [CLOSED]
    assert log.replica.query("a", "value") == 1
    assert log.batch(another, 1, [increment("a")]) == [Reply(OK, 2)]


def test_attack_11_a_late_copy_leaves_the_open_session_alone(log: Any, increment: Any) -> None:
    opening = encode_open(1_000)
    session = log.append(opening).position
    log.batch(session, 1, [increment("a")])
    log.append(opening)
    assert log.batch(session, 1, [increment("a")]) == [Reply(OK, 1)]
    assert log.batch(session, 2, [increment("a")]) == [Reply(OK, 2)]


def test_sessions_are_independent(log: Any, increment: Any) -> None:
    one, two = log.open(), log.open()
    assert log.batch(one, 1, [increment("a")]) == [Reply(OK, 1)]
    assert log.batch(two, 1, [increment("a")]) == [Reply(OK, 2)]
    assert log.batch(one, 1, [increment("a")]) == [Reply(OK, 1)]


def test_an_unknown_session_is_not_open(log: Any, increment: Any) -> None:
    for name in (Position(0, 0), Position(1, 0), Position(9, 9)):
        assert log.batch(name, 1, [increment("a")] * 2) == [CLOSED] * 2
        assert log.batch(name, 1, []) == [CLOSED]
    assert log.replica.objects() == {}


def test_expired_sessions_are_removed_before_the_entry_is_applied(log: Any, increment: Any) -> None:
    session = log.open(1_000, stamp=10)
    assert log.batch(session, 1, [increment("a")], stamp=1_010) == [Reply(OK, 1)]
    assert log.batch(session, 2, [increment("a")], stamp=2_010) == [Reply(OK, 2)]
    assert log.batch(session, 3, [increment("a")], stamp=3_011) == [CLOSED]
    assert log.batch(session, 3, [increment("a")], stamp=3_011) == [CLOSED]
    assert log.replica.query("a", "value") == 2


def test_any_entry_of_a_session_keeps_it_open(log: Any, increment: Any) -> None:
    session = log.open(100, stamp=0)
    assert log.batch(session, 1, [], stamp=100) == []
    assert log.batch(session, 9, [increment("a")], stamp=200) == [LEFT_OUT]
    assert log.batch(session, 1, [increment("a")], stamp=300) == [Reply(OK, 1)]
    assert log.batch(session, 1, [increment("a")], stamp=400) == [Reply(OK, 1)]
    assert log.batch(session, 2, [increment("a")], stamp=500) == [Reply(OK, 2)]
    assert log.batch(session, 1, [], stamp=601) == [CLOSED]


def test_sessions_also_expire_at_a_government(log: Any, increment: Any) -> None:
    session = log.open(100, stamp=0)
    log.govern(stamp=101)
    assert log.batch(session, 1, [increment("a")]) == [CLOSED]


def test_attack_27_only_differences_of_stamps_count(new_log: Any, increment: Any) -> None:
    """The same sessions expire wherever the stamps start. Only a real pause ends a session."""
    outcomes = []
    for origin in (0, 1, 10**6, 10**15, 2**80):
        log = new_log()
        session = log.open(1_000, stamp=origin)
        outcomes.append(
            [
                log.batch(session, 1, [increment("a")], stamp=origin + 900),
                log.batch(session, 2, [increment("a")], stamp=origin + 1_900),
                log.batch(session, 3, [increment("a")], stamp=origin + 2_901),
            ]
        )
    assert all(outcome == outcomes[0] for outcome in outcomes)
    assert outcomes[0] == [[Reply(OK, 1)], [Reply(OK, 2)], [CLOSED]]


def test_lifetimes_differ(log: Any, increment: Any) -> None:
    long, short = log.open(10_000, stamp=0), log.open(10, stamp=0)
    log.batch(long, 1, [increment("a")], stamp=9)
    assert log.batch(short, 1, [increment("a")], stamp=11) == [CLOSED]
    assert log.batch(long, 2, [increment("a")], stamp=10_009) == [Reply(OK, 2)]


def test_sessions_are_in_the_snapshot(log: Any, increment: Any) -> None:
    """Otherwise a new citizen would apply a retry a second time."""
    session = log.open(1_000, stamp=0)
    log.batch(session, 1, [increment("a"), increment("a", None)], stamp=500)
    log.batch(session, 3, [increment("a")], acknowledged=1, stamp=500)
    newcomer = Replica()
    newcomer.restore(log.replica.snapshot())
    retry = [increment("a"), increment("a", None), increment("a"), increment("a")]
    replies = log.batch(session, 1, retry, stamp=1_500)
    assert [reply.status.name for reply in replies] == ["ACKNOWLEDGED", "ERROR", "OK", "OK"]
    applied = newcomer.apply(log.entries[-1])
    assert applied is not None
    assert applied.replies == replies
    assert newcomer.digest() == log.replica.digest()
    assert log.batch(session, 5, [], stamp=2_501) == [CLOSED]
    applied = newcomer.apply(log.entries[-1])
    assert applied is not None
    assert applied.replies == [CLOSED]


@given(st.data())
def test_settled_agrees_with_a_table_of_all_replies(data: st.DataObject) -> None:
    applied = data.draw(st.integers(0, 8))
    session = SessionState(100, 0)
    session.keep([Reply(OK, n) for n in range(1, applied + 1)])
    session.acknowledge(data.draw(st.integers(0, 10)))
    first, count = data.draw(st.integers(1, 12)), data.draw(st.integers(0, 6))
    expected = []
    for sequence in range(first, first + count):
        if first > applied + 1:
            expected.append(LEFT_OUT)
        elif sequence <= session.acknowledged:
            expected.append(GONE)
        elif sequence <= applied:
            expected.append(Reply(OK, sequence))
    assert session.settled(first, count) == expected


@pytest.mark.parametrize("seed", range(20))
def test_expiry_agrees_with_a_scan_of_all_sessions(seed: int) -> None:
    rng = random.Random(seed)
    sessions, model, stamp = Sessions(), {}, 0
    for entry in range(1, 400):
        stamp += rng.choice((0, 1, 7, 60))
        sessions.expire(stamp)
        model = {n: (life, used) for n, (life, used) in model.items() if stamp - used <= life}
        name = Position(1, rng.randint(max(1, entry - 30), entry))
        if name in model and rng.random() < 0.7:
            assert sessions.use(name, stamp) is not None
            model[name] = (model[name][0], stamp)
        elif Position(1, entry) not in model:
            life = rng.choice((5, 50, 500))
            sessions.open(Position(1, entry), life, stamp)
            model[Position(1, entry)] = (life, stamp)
        if rng.random() < 0.05:
            copy = Sessions()
            copy.restore(sessions.snapshot())
            sessions = copy
        assert set(sessions._open) == set(model)


def table() -> tuple[Sessions, dict[Any, Any]]:
    """Return sessions, and the expected content of their snapshot."""
    sessions = Sessions()
    for entry in range(1, 1_201):
        sessions.open(Position(1, entry), 1_000, entry)
    used = sessions.use(Position(1, 7), 2_000)
    assert used is not None
    used.keep([Reply(OK, [1]), Reply(RAISED, ("ValueError", "at 0x1"))])
    expected = {(1, entry): (1_000, entry, 0, 0, b"", []) for entry in range(1, 1_201)}
    expected[1, 7] = (1_000, 2_000, 2, 0, bytes([OK, RAISED]), [[1], ("ValueError", "at 0x1")])
    return sessions, expected


def test_a_snapshot_of_sessions_pickles_as_earlier_releases_read_it() -> None:
    sessions, expected = table()
    assert pickle.loads(pickle.dumps(sessions.snapshot())) == expected


@pytest.mark.parametrize("level", [2, 3])
def test_a_snapshot_does_not_change_with_the_sessions(level: int) -> None:
    sessions, expected = table()
    with snapshot_level(level):
        snapshot = sessions.snapshot()
    for name in (Position(1, 7), Position(1, 8)):
        used = sessions.use(name, 2_500)
        assert used is not None
        used.keep([Reply(OK, 3)])
        used.acknowledge(1)
    sessions.close(Position(1, 9))
    sessions.expire(2_600)
    sessions.open(Position(2, 1), 1_000, 2_600)
    other = Sessions()
    other.restore(pickle.loads(pickle.dumps(snapshot)))
    assert dict(other.snapshot().items()) == expected
    assert other.expire(2_600) == sorted({Position(*name) for name in expected} - {Position(1, 7)})


def test_expiry_looks_at_no_session_that_is_not_due(monkeypatch: pytest.MonkeyPatch) -> None:
    looked = 0
    deadline = SessionState.deadline

    def counted(session: SessionState) -> int:
        nonlocal looked
        looked += 1
        return deadline.__get__(session)

    sessions = Sessions()
    for entry in range(1, 1_001):
        sessions.open(Position(1, entry), 1_000, 0)
    monkeypatch.setattr(SessionState, "deadline", property(counted))
    for stamp in range(1_000):
        sessions.use(Position(1, 1 + stamp % 1_000), stamp)
        sessions.expire(stamp)
    assert looked == 0
