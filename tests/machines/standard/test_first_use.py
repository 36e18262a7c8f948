"""Objects are created by their first call, which names their kind."""

from typing import Any

import pytest

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import (
    InvalidArguments,
    NotHeld,
    QueueFull,
    UnknownMethod,
    UnknownObject,
    WrongKind,
    WrongValue,
    from_reply,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import Operation, encode_batch, encode_raise
from paxos_ray.machines.replica.kinds import KINDS, STANDARD
from paxos_ray.machines.replica.log_entries import read_entry
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, Reply, encode_replies
from tests.machines.shop import Shop
from tests.machines.users import Inventory


@pytest.fixture
def shop(log: Any) -> Shop:
    return Shop(log)


def error_of(reply: Reply) -> Exception:
    assert reply.status is ERROR
    return from_reply(reply.value)


def test_the_first_call_creates_the_object_and_is_applied(shop: Shop) -> None:
    replies = shop.send(
        ("m", "map.put", ("a", 1)),
        ("m", "map.put", ("a", 2)),
        ("l", "lock.acquire", ()),
        ("q", "queue.put", (b"bytes",)),
        ("s", "sequence.reserve", (5,)),
    )
    assert [value_of(reply) for reply in replies] == [1, 2, (True, 1), 1, 1]
    assert shop.replica.objects() == {"l": "lock", "m": "map", "q": "queue", "s": "sequence"}
    assert value_of(shop.send(("m", "get", ("a",)), ("m", "put", ("b", 1)))[1]) == 3
    assert shop.replica.query("q", "queue.size") == shop.replica.query("q", "size") == 1


def test_a_first_call_that_fails_creates_and_publishes_nothing(shop: Shop) -> None:
    before = shop.replica.digests()
    applied = shop.log.append(
        encode_batch(
            shop.session,
            shop.sequence,
            0,
            [
                ("m", "map.put", ("a",)),
                ("m", "map.transaction", ([], [("put", "a", "x"), ("increment", "a")])),
                ("l", "lock.release", (1,)),
                ("l", "lock.piano", ()),
                ("l", "piano.acquire", ()),
                ("l", ".acquire", ()),
                ("l", "lock.", ()),
                ("", "map.put", ("a", 1)),
                ("", "lock.create", ("x", "lock")),
            ],
        )
    )
    assert [type(error_of(reply)) for reply in applied.replies] == [
        *(InvalidArguments, WrongValue, NotHeld, UnknownMethod, InvalidArguments, InvalidArguments),
        *(UnknownMethod, UnknownMethod, UnknownMethod),
    ]
    assert applied.events == []
    assert shop.replica.objects() == {}
    assert shop.replica.digests().keys() == before.keys()


def test_a_first_call_publishes_the_usual_events(shop: Shop) -> None:
    body = encode_batch(shop.session, shop.sequence, 0, [("m", "map.put", ("a", 1))])
    (event,) = shop.log.append(body).events
    assert (event.object, event.key, event.value) == ("m", "a", ("put", 1, 1))


@pytest.mark.parametrize("kind", [*KINDS, "object"])
def test_an_object_of_another_kind_is_not_touched(shop: Shop, kind: str) -> None:
    shop.log.append(encode_raise(LEVEL, ()))
    if kind == "object":
        shop.deploy(Inventory)
    elif kind == "actors":
        deployment = {"class": "Cart", "methods": {}, "max_waiting": 1}
        shop.send(("x", "actors.deploy", ("h", 0, deployment, 1)))
    else:
        shop.send(("", "create", ("x", kind)))
    before = shop.replica.digests()["x"]
    calls: list[Operation] = [
        *(("x", f"{m.kind}.{name}", ()) for m in STANDARD if m.kind != kind for name in m.changes),
        *(("x", f"{m.kind}.put", (b"bytes",)) for m in STANDARD if m.kind != kind),
        ("x", "piano.put", ()),
    ]
    for reply in shop.send(*calls):
        error = error_of(reply)
        assert isinstance(error, WrongKind)
        assert str(error).startswith("'x' is a")
    for machine in STANDARD:
        if machine.kind != kind:
            for name in machine.queries:
                with pytest.raises(WrongKind, match=r"^'x' is a"):
                    value_of(shop.replica.ask("x", f"{machine.kind}.{name}"))
    assert shop.replica.digests()["x"] == before


@pytest.mark.parametrize("kind", ["list", "set"])
def test_a_kind_exists_from_its_feature_level_on(shop: Shop, kind: str) -> None:
    """Before, every citizen must reject it in the same words as one that does not know it."""
    create, first = ("", "create", ("x", kind)), ("x", f"{kind}.clear", ())
    for reply in shop.send(create, first):
        assert str(error_of(reply)) == (
            f"there is no kind {kind!r}, only counter, barrier, election, lock, map, queue, "
            "semaphore, sequence"
        )
    shop.log.append(encode_raise(LEVEL, ()))
    assert [value_of(reply) for reply in shop.send(first, create)] == [0, False]
    (machine,) = (each for each in STANDARD if each.kind == kind)
    methods = (*machine.changes.values(), *machine.queries.values())
    assert {method.since for method in methods} == {Feature.COLLECTIONS}, "clients ask for it first"


def test_a_missing_object_answers_queries_like_a_new_one(shop: Shop) -> None:
    ask = shop.replica.ask
    assert value_of(ask("m", "map.get", ("a", "none"))) == "none"
    assert value_of(ask("l", "lock.holder")) is None
    assert value_of(ask("q", "queue.state", (7,))) == ("gone", None)
    for method, arguments in (("map.get", ()), ("piano.get", ())):
        with pytest.raises(InvalidArguments):
            value_of(ask("m", method, arguments))
    with pytest.raises(UnknownMethod):
        value_of(ask("m", "map.put", ("a", 1)))
    with pytest.raises(UnknownObject):
        value_of(ask("m", "get", ("a",)))
    assert shop.replica.objects() == {}


def test_a_lease_from_the_first_call_expires_on_time(log: Any) -> None:
    session = log.open(stamp=100)
    log.batch(session, 1, [("l", "lock.acquire", (50,))])
    assert log.replica.due() == 150
    log.batch(session, 2, [], stamp=150)
    assert log.replica.query("l", "lock.holder") is None


def test_a_retired_object_can_be_used_again_as_another_kind(shop: Shop) -> None:
    shop.send(("x", "queue.configure", (1,)), ("x", "queue.put", (1,)))
    (full,) = shop.send(("x", "queue.put", (2,)))
    assert isinstance(error_of(full), QueueFull)
    shop.send(("", "retire", ("x",)), ("x", "map.put", ("a", 1)))
    assert shop.replica.objects() == {"x": "map"}
    (reply,) = shop.send(("x", "queue.put", (2,)))
    assert str(error_of(reply)) == "'x' is a map, not a queue"


def test_all_citizens_reach_the_same_state(shop: Shop) -> None:
    """From the log, or from a snapshot and the entries after it."""
    shop.send(("m", "map.put", ("a", 1)), ("l", "lock.acquire", ()))
    newcomer = Replica()
    newcomer.restore(shop.replica.snapshot())
    shop.send(("m", "map.put", ("a", 2)), ("l", "map.put", ("a", 2)), ("b", "barrier.hold", ()))
    assert shop.log.replay(newcomer).digest() == shop.replica.digest()
    assert shop.log.replay(Replica()).digest() == shop.replica.digest()


def test_readers_of_the_log_get_the_method_name_without_the_kind(shop: Shop) -> None:
    body = encode_batch(shop.session, shop.sequence, 0, [("m", "map.put", ("a", 1))])
    applied = shop.log.append(body)
    entry = shop.log.entries[-1]
    replies = encode_replies(applied.replies)
    (operation,) = read_entry(entry.position, entry.stamp, entry.body, 1, replies).operations
    assert (operation.object, operation.method, operation.arguments, operation.value) == (
        "m",
        "put",
        ("a", 1),
        1,
    )


def test_watchers_learn_that_an_object_is_retired(shop: Shop) -> None:
    shop.send(("m", "map.put", ("a", 1)))
    body = encode_batch(shop.session, shop.sequence, 0, [("", "retire", ("m",))])
    (event,) = shop.log.append(body).events
    assert (event.object, event.key, event.value) == ("m", None, ("retired",))
