"""The replica: applying, errors as replies, snapshots, digests."""

import json
import os
import pickle
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.errors import (
    InvalidArguments,
    InvalidSnapshot,
    MachineError,
    OperationFailed,
    UnknownMethod,
    UnknownObject,
    from_reply,
)
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica import replica as replica_module
from paxos_ray.machines.replica.kinds import KINDS
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, Reply
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.values.digest import canonical, digest, run_steps
from tests.machines.users import Inventory


def test_a_new_replica_is_empty() -> None:
    replica = Replica()
    assert (replica.applied, replica.last_stamp, replica.objects()) == (NOTHING, 0, {})
    with pytest.raises(UnknownObject, match="'a'"):
        replica.query("a", "value")


def test_a_replica_reports_the_last_entry_it_applied(log: Any, increment: Any) -> None:
    session = log.open(1_000, stamp=40)
    applied = log.append(encode_batch(session, 1, 0, [increment("b"), increment("a")]), 70)
    assert applied.position == log.replica.applied == Position(1, 2)
    assert log.replica.last_stamp == 70
    assert log.replica.objects() == {"a": "counter", "b": "counter"}
    assert list(log.replica.objects()) == ["a", "b"]
    log.govern(stamp=80)
    assert (log.replica.applied, log.replica.last_stamp) == (Position(2, 0), 80)


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        (("a", "decrement", (1,)), UnknownMethod),
        (("a", "value", ()), UnknownMethod),
        (("a", "increment", (True,)), InvalidArguments),
        (("a", "increment", (1.0,)), InvalidArguments),
        (("a", "increment", ()), InvalidArguments),
    ],
)
@pytest.mark.parametrize("known", [False, True])
def test_an_error_is_a_reply_and_changes_nothing(
    log: Any, increment: Any, operation: Any, error: type[MachineError], known: bool
) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a", 4)] if known else [])
    objects = log.replica.objects()
    first = 2 if known else 1
    replies = log.batch(session, first, [operation, increment("z"), operation])
    assert [reply.status for reply in replies] == [ERROR, OK, ERROR]
    raised = from_reply(replies[0].value)
    assert type(raised) is error
    assert str(raised) == replies[0].value[1]
    assert log.replica.objects() == {**objects, "z": "counter"}
    if known:
        assert log.replica.query("a", "value") == 4
    assert log.batch(session, first, [operation, increment("z"), operation]) == replies
    assert log.replica.query("z", "value") == 1


class Faulty:
    """A machine that raises the exception it is asked for."""

    def apply(self, method: str, arguments: tuple, context: object) -> object:
        raise {"key": KeyError("k"), "memory": MemoryError()}[method]


def test_an_error_of_a_machine_is_replicated(log: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(KINDS, "counter", Faulty)
    session = log.open()
    (reply,) = log.batch(session, 1, [("a", "key", ())])
    assert reply == (ERROR, ("KeyError", "'k'"))
    raised = from_reply(reply.value)
    assert type(raised) is OperationFailed
    assert str(raised) == "KeyError: 'k'"


def test_running_out_of_memory_on_one_citizen_is_not_replicated(
    log: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(KINDS, "counter", Faulty)
    session = log.open()
    with pytest.raises(MemoryError):
        log.batch(session, 1, [("a", "memory", ())])


@pytest.mark.parametrize("body", [b"", b"junk", None, 7, pickle.dumps(("batch", 1))])
def test_all_replicas_skip_a_malformed_body(log: Any, increment: Any, body: object) -> None:
    session = log.open(100, stamp=0)
    log.batch(session, 1, [increment("a")])
    applied = log.append(body, stamp=50)
    assert applied.position == log.replica.applied
    assert [reply.status for reply in applied.replies] == [ERROR]
    assert log.replica.last_stamp == 50
    assert log.batch(session, 2, [increment("a")]) == [Reply(OK, 2)]
    assert log.replay(Replica()).digest() == log.replica.digest()


def test_applied_entries_are_skipped_and_others_must_be_in_order(log: Any, increment: Any) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a")])
    before = log.replica.digest()
    for entry in log.entries:
        assert log.replica.apply(entry) is None
    assert log.replica.digest() == before
    with pytest.raises(AssertionError):
        log.replica.apply(Entry(Position(1, 5), Position(1, 4), 0, encode_open(1)))
    with pytest.raises(AssertionError):
        log.replica.apply(Entry(Position(1, 3), Position(1, 2), -1, encode_open(1)))
    assert log.replica.digest() == before


def test_a_snapshot_is_an_independent_copy(log: Any, increment: Any) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a"), increment("b", 2), increment("b", "x")])
    snapshot = log.replica.snapshot()
    before = log.replica.digest()
    log.batch(session, 4, [increment("a"), increment("c")], acknowledged=3)
    newcomer, other = Replica(), Replica()
    newcomer.restore(pickle.loads(pickle.dumps(snapshot)))
    other.restore(snapshot)
    assert newcomer.digest() == other.digest() == before
    assert log.replay(newcomer).digest() == log.replica.digest()
    assert other.digest() == before
    assert newcomer.query("a", "value") == 2


def test_a_malformed_snapshot_is_rejected_and_changes_nothing(log: Any, increment: Any) -> None:
    session = log.open()
    log.batch(session, 1, [increment("a")])
    good, before = log.replica.snapshot(), log.replica.digest()
    bad = [
        None,
        {},
        7,
        {**good, "version": 99},
        {**good, "applied": (1,)},
        {**good, "applied": ("x", "y")},
        {**good, "last_stamp": None},
        {**good, "sessions": {(1, 1): (1, 2)}},
        {**good, "sessions": {(1, 1): (10, 0, 5, 0, b"", [])}},
        {**good, "sessions": {(1, 1): ("x", 0, 0, 0, b"", [])}},
        {**good, "sessions": [1]},
        {**good, "objects": {"counter": {"a": "x"}}},
        {**good, "objects": {"piano": {"a": 1}}},
        {name: part for name, part in good.items() if name != "objects"},
    ]
    for snapshot in bad:
        with pytest.raises(InvalidSnapshot):
            log.replica.restore(snapshot)
        assert log.replica.digest() == before
    log.batch(session, 2, [increment("a")])
    with pytest.raises(InvalidSnapshot, match="at 1/3"):
        log.replica.restore(good)
    assert log.replica.query("a", "value") == 2


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("applied", (1, "x")),
        ("applied", (1.5, 0)),
        ("applied", (1, -1)),
        ("applied", (1, 2, 3)),
        ("last_stamp", -5),
        ("last_stamp", 1.5),
        ("last_stamp", "5"),
        ("citizens", "ab"),
        ("acclimated", (1,)),
    ],
)
def test_a_field_of_another_type_is_rejected(log: Any, field: str, value: Any) -> None:
    fresh = Replica()
    with pytest.raises(InvalidSnapshot):
        fresh.restore({**log.replica.snapshot(), field: value})
    assert (fresh.applied, fresh.last_stamp) == (NOTHING, 0)


def test_changing_a_response_does_not_change_the_state(log: Any) -> None:
    session = log.open()
    log.batch(session, 1, [("m", "map.put", ("k", [1, 2]))])
    before = log.replica.digest()
    log.replica.query("m", "get", ("k",)).append(3)
    assert log.replica.query("m", "get", ("k",)) == [1, 2]
    assert log.replica.digest() == before


def test_the_digest_depends_on_every_part_of_the_state(new_log: Any, increment: Any) -> None:
    def digest_after(
        *, name: str = "a", n: int = 1, lifetime: int = 1_000, stamp: int = 5, **more: int
    ) -> str:
        log = new_log()
        session = log.open(lifetime, stamp=0)
        log.batch(session, 1, [increment(name, n)], stamp=stamp)
        log.batch(session, 2, [], acknowledged=more.get("acknowledged", 0))
        if "late" in more:
            log.append(b"malformed")
        return log.replica.digest()

    digests = [
        digest_after(),
        digest_after(name="b"),
        digest_after(n=2),
        digest_after(lifetime=999),
        digest_after(stamp=6),
        digest_after(acknowledged=1),
        digest_after(late=1),
    ]
    assert len(set(digests)) == len(digests)
    assert digest_after() == digests[0]
    assert len(digests[0]) == 64


def test_the_digest_does_not_depend_on_the_order_of_calls(new_log: Any, increment: Any) -> None:
    digests = []
    for names in (["a", "b", "c"], ["c", "a", "b"]):
        log = new_log()
        session = log.open()
        for sequence, name in enumerate(names, 1):
            log.batch(session, sequence, [increment(name)], acknowledged=sequence - 1)
        log.batch(session, 4, [], acknowledged=3)
        digests.append(log.replica.digest())
    assert digests[0] == digests[1]


SCRIPT = """
import json, random, sys
sys.path.insert(0, sys.argv[1])
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.replica import Replica

rng = random.Random(5)
replica, previous = Replica(), Position(0, 0)
bodies = [None, encode_open(50), encode_open(9_000)]
for entry in range(60):
    session = Position(1, rng.choice((1, 2, 9)))
    names = rng.sample(["a", "b", "\\u00e9", "\\ud800", "word"], 3)
    bodies.append(encode_batch(session, rng.randint(1, 40), 0,
        [(name, "increment", (rng.choice((1, -7, 2**90, None)),)) for name in names]))
for entry, body in enumerate(bodies):
    position = Position(1, entry)
    replica.apply(Entry(position, previous, 3 * entry, body))
    previous = position
words = {"x": {"deep": {1, "one", 2.5, None, b"b"}}, "y": frozenset("abcdefg")}
from paxos_ray.machines.values.digest import digest
print(json.dumps([replica.digest(), digest(words)]))
"""


def test_digests_are_the_same_under_any_hash_seed() -> None:
    root = str(Path(replica_module.__file__).parents[2])
    digests = []
    for seed in ("0", "1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        done = subprocess.run(
            [sys.executable, "-c", SCRIPT, root],
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        )
        digests.append(json.loads(done.stdout))
    assert digests[0] == digests[1] == digests[2]


def test_the_canonical_form_keeps_types_and_bounds_apart() -> None:
    different = [
        1, True, 1.0, "1", b"1", bytearray(b"1"), None, False, 0, -0.0, 0.0, "", b"",
        (1,), [1], {1}, frozenset([1]), {1: 1}, (), [], {}, ("ab", "c"), ("a", "bc"),
        (("a",), "bc"),
    ]  # fmt: skip
    assert len({canonical(value) for value in different}) == len(different)
    assert canonical({"a": 1, "b": 2}) == canonical({"b": 2, "a": 1})
    assert canonical(10**5000) != canonical(10**5000 + 1)
    with pytest.raises(TypeError):
        digest(object())


names = st.sampled_from(["a", "b", "c"])
operation = st.tuples(
    names,
    st.sampled_from(["increment", "increment", "value"]),
    st.tuples(st.integers() | st.none()),
)
entries = st.lists(
    st.one_of(
        st.integers(1, 40).map(encode_open),
        st.builds(
            lambda session, first, back, ops: encode_batch(
                Position(1, session), first, max(0, first - back), ops
            ),
            st.integers(1, 6), st.integers(1, 9), st.integers(1, 9),
            st.lists(operation, max_size=4),
        ),
        st.binary(max_size=4),
    ),
    max_size=30,
)  # fmt: skip


@settings(max_examples=60, deadline=None)
@given(entries, st.data())
def test_restoring_a_snapshot_anywhere_leads_to_the_same_state_and_replies(
    bodies: list[bytes], data: st.DataObject
) -> None:
    one, other = Replica(), Replica()
    cut = data.draw(st.integers(0, len(bodies)))
    previous, stamp = NOTHING, 0
    for position, body in enumerate([b"government", *bodies]):
        stamp += data.draw(st.sampled_from((0, 1, 30)))
        entry = Entry(Position(1, position), previous, stamp, body)
        previous = entry.position
        assert one.apply(entry) == other.apply(entry)
        if position == cut:
            other = Replica()
            other.restore(one.snapshot())
    assert one.digest() == other.digest()


@settings(max_examples=60, deadline=None)
@given(st.integers(0, 2**32), st.integers(1, 40))
def test_each_operation_counts_once_however_unreliable_the_network_is(
    seed: int, total: int
) -> None:
    """The client follows the rules. The network loses, repeats and delays batches and replies."""
    rng = random.Random(seed)
    replica, previous, position = Replica(), NOTHING, 0
    copies: list[bytes] = []
    answers: dict[int, Reply] = {}

    def commit(body: bytes) -> list[Reply]:
        nonlocal previous, position
        entry = Entry(Position(1, position), previous, position, body)
        previous, position = entry.position, position + 1
        applied = replica.apply(entry)
        return applied.replies if applied else []

    commit(b"government")
    commit(encode_open(10**9))
    session = Position(1, 1)
    asked = 0
    while len(answers) < total:
        asked = min(total, asked + rng.randint(0, 3))
        unanswered = [n for n in range(1, asked + 1) if n not in answers]
        if unanswered:
            first = unanswered[0]
            start = rng.choice(unanswered)  # an earlier call may still be in flight
            ops = [("a", "increment", (1 << n,)) for n in range(start, asked + 1)]
            copies.append(encode_batch(session, start, min(first, start) - 1, ops))
            replies = commit(copies[-1]) if rng.random() < 0.7 else []
            if rng.random() < 0.7:
                for sequence, reply in enumerate(replies, start):
                    if reply.status == OK:
                        assert answers.setdefault(sequence, reply) == reply
        if copies and rng.random() < 0.5:
            commit(rng.choice(copies))
    assert replica.query("a", "value") == sum(1 << n for n in range(1, total + 1))
    assert [answers[n].value for n in range(1, total + 1)] == [
        (1 << n + 1) - 2 for n in range(1, total + 1)
    ]


def test_large_batches_are_applied_whole() -> None:
    replica, previous = Replica(), NOTHING
    session = Position(1, 1)
    batch = [(f"word{n % 500}", "increment", (1,)) for n in range(2_000)]
    bodies = [encode_batch(session, 1 + n * 2_000, n * 2_000, batch) for n in range(10)]
    for position, body in enumerate([b"government", encode_open(1_000), *bodies]):
        entry = Entry(Position(1, position), previous, position, body)
        previous = entry.position
        replica.apply(entry)
    assert replica.query("word0", "value") == 40


def test_digests_in_steps_leave_out_objects_with_slow_digests(
    log: Any, increment: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = log.open()
    deploy = ("", "deploy", ("x", *pack_for_deployment(Inventory), pack(((), {}))))
    log.batch(session, 1, [deploy, increment("a")])
    whole = log.replica.digests()
    assert run_steps(log.replica.digesting()) == whole
    monkeypatch.setattr(DeployedObject, "has_slow_digest", True)
    assert run_steps(log.replica.digesting()) == {name: whole[name] for name in ("", "a")}
    assert log.replica.digests() == whole
