"""Dates, decimals and UUIDs in standard objects, on whole replicas."""

import pickle
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from paxos_ray.machines.classes.decorators import replicated
from paxos_ray.machines.classes.deployed_class import pack_arguments, pack_for_deployment
from paxos_ray.machines.context import context
from paxos_ray.machines.level import FIRST, LEVEL
from paxos_ray.machines.operations import Operation, encode_batch
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, RAISED, Reply

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
ORDER = {"at": NOON, "price": Decimal("1.10"), "ids": [UUID(int=1)], "within": timedelta(1)}

CALLS: list[Operation] = [
    ("m", "map.put", ("k", ORDER)),
    ("q", "queue.put", (ORDER,)),
    ("l", "lock.acquire", (None, True, NOON)),
    ("e", "election.campaign", (ORDER,)),
    ("b", "barrier.arrive", (2, False, NOON)),
]


@pytest.fixture
def island(log: Any) -> Any:
    log.replica.level = LEVEL
    return log


def test_extended_values_are_stored_and_published(island: Any) -> None:
    session = island.open()
    applied = island.append(encode_batch(session, 1, 0, CALLS))
    assert [reply.status.name for reply in applied.replies] == ["OK"] * 5
    assert applied.events[0].value == ("put", ORDER, 1)
    ask = island.replica.query
    assert ask("m", "get", ("k",)) == ORDER
    assert ask("q", "peek", ()) == [(1, ORDER, 0, 0)]
    assert ask("l", "holder", ())[1] == NOON
    assert ask("e", "leader", ())[1] == ORDER
    assert ask("b", "waiting", ())[0][1] == NOON


def test_extended_values_are_compared_as_in_python(island: Any) -> None:
    other = {**ORDER, "at": NOON.astimezone(timezone(timedelta(hours=9))), "price": Decimal("1.1")}
    replies = island.batch(
        island.open(),
        1,
        [
            CALLS[0],
            ("m", "map.compare_and_set", ("k", {**ORDER, "price": 1.1}, 1)),
            ("m", "map.transaction", ([("k", "value", "==", other)], [("get", "k")])),
            ("m", "map.compare_and_set", ("k", other, 1)),
        ],
    )
    assert [reply.value for reply in replies] == [1, False, (True, [ORDER]), True]


def test_a_snapshot_restores_the_same_extended_values(island: Any) -> None:
    island.append(encode_batch(island.open(), 1, 0, CALLS))
    other = Replica()
    other.restore(island.replica.snapshot())
    assert other.digest() == island.replica.digest()
    assert other.query("m", "get", ("k",)) == ORDER


def test_before_feature_level_2_extended_values_are_malformed(log: Any) -> None:
    """As in release 0.1.0, with the same message."""
    assert log.replica.level == FIRST
    session = log.open()
    before = pickle.dumps(log.replica.snapshot())
    for call in CALLS:
        assert log.batch(session, 1, [call]) == [
            Reply(ERROR, ("Malformed", "a body is a pickle of plain values"))
        ]
    before, after = (pickle.loads(each) for each in (before, pickle.dumps(log.replica.snapshot())))
    assert (after["objects"], after["sessions"]) == (before["objects"], before["sessions"])


@replicated
class Clock:
    def announce(self) -> None:
        context().publish({"at": NOON}, key=NOON)


@pytest.mark.parametrize("level", [FIRST, LEVEL])
def test_users_classes_publish_extended_values_from_feature_level_2_on(
    log: Any, level: int
) -> None:
    """Citizens of release 0.1.0 reject such events, and the call with them."""
    log.replica.level = level
    deployed = (*pack_for_deployment(Clock), pack_arguments("Clock", (), {}, 1_000))
    call = ("clock", "announce", (pack_arguments("announce", (), {}, 1_000),))
    body = encode_batch(log.open(), 1, 0, [("", "deploy", ("clock", *deployed)), call])
    applied = log.append(body)
    events = [(event.key, event.value) for event in applied.events]
    assert events == ([] if level == FIRST else [(NOON, {"at": NOON})])
    assert (applied.replies[1].status is RAISED) is (level == FIRST)
