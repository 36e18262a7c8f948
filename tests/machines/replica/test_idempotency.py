"""Calls with idempotency keys, at a replica."""

import pickle
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass
from inspect import signature
from typing import Any

import numpy as np
import pytest

import paxos_ray
from paxos_ray.citizen.object_process.proxy import ProcessProxy
from paxos_ray.machines.classes.call_digest import call_digest, describe_parameters
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import (
    ClassNeeded,
    IdempotencyConflict,
    InvalidArguments,
    InvalidSnapshot,
    IslandFull,
    TooManyKeys,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import (
    KEYED,
    encode_full,
    encode_pass,
    encode_raise,
    encode_runs,
    encode_stored,
    with_key,
)
from paxos_ray.machines.replica import idempotency
from paxos_ray.machines.replica.idempotency import KEY_BYTES, RETIRED_PER_ENTRY
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR
from paxos_ray.machines.standard.base import MAX_ENDED_PER_ENTRY
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.digests.structural_digest import CLASS_BYTES, result_size
from tests.machines.actors.group import Store
from tests.machines.conftest import ScriptedLog
from tests.machines.replica.quotas import new_shop
from tests.machines.shop import Shop


@dataclass
class Order:
    name: str
    tags: Any = None


@paxos_ray.replicated
class Texts:
    def __init__(self) -> None:
        self.texts = ["".join(["a"] * 500), "".join(["a"] * 500)]
        self.calls = 0

    def both(self) -> list[str]:
        self.calls += 1
        return self.texts


def increment(key: str, n: int = 1, ttl_ms: int = 100, name: str = "c") -> Any:
    return with_key((name, "increment", (n,)), key, ttl_ms, b"%d" % n)


def send(shop: Shop, operation: Any) -> Any:
    return value_of(shop.send(operation)[0])


def stored(shop: Shop) -> int:
    return len(shop.replica._objects.keys)


@pytest.fixture
def shop(log: ScriptedLog) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    return Shop(log)


def test_a_key_is_applied_once_in_any_session_until_it_expires(shop: Shop) -> None:
    other = Shop(shop.log)
    replies = shop.send(increment("a"), ("c", "increment", (10,)), increment("a"), increment("b"))
    assert [value_of(reply) for reply in replies] == [1, 11, 1, 12]
    shop.log.stamp = 100
    assert send(other, increment("a", ttl_ms=10_000)) == 1
    with pytest.raises(IdempotencyConflict, match="'a' of 'c' was used with"):
        send(other, increment("a", 2))
    assert send(other, increment("a", name="d")) == 1
    shop.log.stamp = 101
    assert send(other, increment("a", 2)) == 14
    assert stored(shop) == 2


def test_keys_are_in_snapshots_and_digests_only_while_there_are_any(shop: Shop) -> None:
    plain = Shop(log := ScriptedLog())
    log.entries[:], log.replica = shop.log.entries, shop.twin()
    plain.session = shop.session
    send(plain, ("c", "increment", (1,)))
    send(shop, increment("a"))
    assert shop.replica.digest() != plain.replica.digest()
    restored = shop.twin()
    assert send(shop, increment("a")) == 1
    assert shop.log.replay(restored).digest() == shop.replica.digest()
    shop.log.append(encode_pass(), 101)
    assert shop.replica.snapshot().keys() == plain.replica.snapshot().keys()  # type: ignore[attr-defined]


def test_a_snapshot_that_is_missing_results_is_rejected(shop: Shop) -> None:
    send(shop, increment("a"))
    snapshot = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    with pytest.raises(InvalidSnapshot):
        Replica().restore({**snapshot, "keys": (snapshot["keys"][0], [])})


def test_a_full_table_rejects_new_keys_and_forgets_none(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", 3 * KEY_BYTES)
    assert [send(shop, increment(key, ttl_ms=ord(key))) for key in "abc"] == [1, 2, 3]
    shop.log.replica = shop.twin()
    with pytest.raises(TooManyKeys, match="3 idempotency keys"):
        send(shop, increment("d"))
    assert [send(shop, increment(key)) for key in "abc"] == [1, 2, 3]
    assert send(shop, ("c", "increment", (1,))) == 4
    shop.log.stamp = ord("a") + 1
    assert send(shop, increment("d")) == 5


def test_large_results_fill_the_table(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", 10_000)
    shop.send(("l", "list.extend", ([bytes(6_000)] * 3,)))
    pops = [with_key(("l", "list.pop", ()), key, 100, b"") for key in "abca"]
    first, _, refused, repeated = shop.send(*pops)
    assert refused.value[0] == "TooManyKeys"
    assert value_of(repeated) == value_of(first) == bytes(6_000)
    assert shop.replica.query("l", "size") == 1


def test_many_keys_expire_over_several_entries_and_count_as_gone_immediately(shop: Shop) -> None:
    count = 2 * MAX_ENDED_PER_ENTRY + 10
    shop.send(*(increment(f"{n:05}") for n in range(count)))
    shop.log.stamp = 101
    assert send(shop, increment(f"{count - 1:05}")) == count + 1
    assert stored(shop) == count - MAX_ENDED_PER_ENTRY
    restored = shop.twin()
    shop.log.append(encode_pass())
    assert shop.log.replay(restored).digest() == shop.replica.digest()
    shop.log.append(encode_pass())
    assert stored(shop) == 1


@pytest.mark.parametrize(
    ("level", "more"), [(LEVEL, 0), (Feature.RETIRED_KEYS - 1, MAX_ENDED_PER_ENTRY)]
)
def test_retiring_an_object_removes_its_keys_and_no_others(level: int, more: int) -> None:
    shop = new_shop(level)
    shop.send(*(increment(str(n)) for n in range(more)))
    names = ("b", "c", "c\0", "cc")
    shop.send(*(increment("a", name=name) for name in names), ("", "retire", ("c",)))
    assert stored(shop) == 3
    shop.send(*(increment("a", name=name) for name in names))
    assert [shop.replica.query(name, "value") for name in names] == [1, 1, 1, 1]
    assert shop.twin()._objects.keys.size_bytes == shop.replica._objects.keys.size_bytes


RETIRE = "", "retire", ("c",)


def test_many_keys_of_a_retired_object_go_in_steps_and_spare_its_successors(shop: Shop) -> None:
    count = 6 * RETIRED_PER_ENTRY
    last = increment(f"{count - 1:05}")
    shop.send(*(increment(f"{n:05}") for n in range(count)), increment("a", name="d"))
    replies = shop.send(RETIRE, increment("00000"), increment("z"), last, last)
    assert list(map(value_of, replies)) == [None, 1, 2, 3, 3]
    assert stored(shop) == count - RETIRED_PER_ENTRY + 3
    shop.log.replica = shop.twin()
    assert send(shop, increment("z")) == 2
    assert list(map(value_of, shop.send(RETIRE, last, increment("y")))) == [None, 1, 2]
    while shop.replica.due() is not None:
        shop.log.append(encode_pass())
    assert stored(shop) == 3
    assert [send(shop, each) for each in (last, increment("y"), increment("z"))] == [1, 2, 3]
    assert "retired keys" not in shop.replica.snapshot()  # type: ignore[operator]


def test_only_the_quota_bounds_the_keys_of_a_stored_island(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", KEY_BYTES)
    assert shop.replica.must_say_stored(True) and not shop.replica.must_say_stored(False)
    shop.log.append(encode_stored(True))
    shop.log.replica = shop.twin()
    assert shop.replica.must_say_stored(False) and not shop.replica.must_say_stored(True)
    assert [send(shop, increment(key)) for key in "abc"] == [1, 2, 3]

    shop.send(("", "set_quota", (KEY_BYTES,)))
    shop.log.append(encode_full(KEY_BYTES, True))
    with pytest.raises(IslandFull, match="no new idempotency keys"):
        send(shop, increment("d"))
    assert send(shop, increment("a")) == 1
    assert send(shop, ("c", "increment", (1,))) == 4

    shop.log.append(encode_stored(False))
    with pytest.raises(TooManyKeys):
        send(shop, increment("d"))


def test_hosts_learn_whether_a_stored_island_has_space_for_a_key(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", 0)
    store = Store(shop)
    store.deploy(hosts=1)

    assert store.fetch("result or quota", "key") is False
    shop.log.append(encode_stored(True))
    assert store.fetch("result or quota", "key") is True
    shop.send(("", "set_quota", (1,)))
    shop.log.append(encode_full(1, True))
    assert store.fetch("result or quota", "key") is None


def test_below_its_level_the_log_cannot_say_that_an_island_is_stored() -> None:
    shop = new_shop(Feature.STORED_KEYS - 1)
    assert not shop.replica.must_say_stored(True)
    assert shop.log.append(encode_stored(True)).replies[0].status is ERROR


def test_citizens_agree_on_the_size_of_results_whose_pickles_differ(shop: Shop) -> None:
    shop.deploy(Texts)
    other = shop.twin()
    texts = other.deployed("x").state().texts
    texts[1] = texts[0]
    call = with_key(("x", "both", (pack(((), {})),)), "a", 100, b"")
    assert [value_of(reply) for reply in shop.send(call, call)] == [texts, texts]
    assert shop.replica.deployed("x").state().calls == 1
    shop.log.replay(other)
    sizes = {len(pickle.dumps(each._objects.keys.snapshot())) for each in (other, shop.replica)}
    assert len(sizes) == 2
    assert other.digest() == shop.replica.digest()


def test_the_size_of_a_result_counts_what_is_inside_objects() -> None:
    rows = [[n] * 100 for n in (1, 1)]
    assert result_size(rows) == result_size([rows[0], rows[0]]) > 1_600
    assert 80_000 < result_size(np.zeros(10_000)) < 81_000
    orders = [Order("x" * 1_000), Order("y" * 1_000)]
    assert 2_000 < result_size(orders) - CLASS_BYTES < 2_200
    orders[0].tags = orders
    assert 2_000 < result_size(orders) - CLASS_BYTES < 2_200


def test_an_object_in_its_own_process_stores_the_same_keys(shop: Shop) -> None:
    shop.deploy(Texts)
    shop.replica.deployed("x").checkpoints.large = True
    other = shop.twin()
    proxy = ProcessProxy("x", other.deployed("x").snapshot())
    other.deployed("x").move_to(proxy)
    call = with_key(("x", "both", (pack(((), {})),)), "a", 100, b"")
    shop.send(call, call)
    assert shop.log.replay(other).digest() == shop.replica.digest()
    assert shop.twin().deployed("x").state().calls == 1


def test_only_the_same_python_repeats_a_call_with_a_key(shop: Shop) -> None:
    shop.deploy(Texts)
    shop.log.append(encode_runs("2.7"))
    with pytest.raises(ClassNeeded):
        shop.send(with_key(("x", "both", (pack(((), {})),)), "a", 100, b""))


def test_below_its_level_a_call_with_a_key_fails_as_in_earlier_releases() -> None:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(Feature.IDEMPOTENCY_KEYS - 1, ()))
    shop.send(("c", "increment", (1,)))
    existing, new = shop.send(increment("a"), increment("a", name="d"))
    assert existing == (ERROR, ("WrongKind", "'c' is a counter, not a idempotent"))
    assert new.status is ERROR
    assert (stored(shop), shop.replica.objects()) == (0, {"c": "counter"})


@pytest.mark.parametrize(
    "operation",
    [
        ("c", KEYED, ()),
        ("c", KEYED, ("a", "100", b"", "increment", 1)),
        increment(""),
        increment("a" * 257),
        increment("a", ttl_ms=0),
        increment("a", ttl_ms=10**12),
        with_key(increment("a"), "b", 100, b""),
        with_key(("", "create", ("c", "counter")), "a", 100, b""),
    ],
)
def test_a_malformed_call_changes_nothing(shop: Shop, operation: Any) -> None:
    with pytest.raises(InvalidArguments):
        send(shop, operation)
    assert (stored(shop), shop.replica.objects()) == (0, {})


def _method(a: Any, /, b: Any = None, *rest: Any, c: Any = 1, **more: Any) -> None: ...


def digest(*args: Any, **kwargs: Any) -> bytes:
    parameters = describe_parameters(signature(_method).parameters.values())
    return call_digest("method", parameters, args, kwargs)


class Tags(set[int]):
    pass


def test_equal_arguments_have_one_digest() -> None:
    assert digest(1, 2) == digest(1, b=2) == digest(1, c=1, b=2)
    assert digest(1) == digest(1, None)
    assert digest(1, x=1, y=2) == digest(1, y=2, x=1)
    for kind in (dict, Counter, lambda pairs: defaultdict(list, pairs)):
        assert digest(Order("o", kind({1: 1, 2: 1}))) == digest(Order("o", kind({2: 1, 1: 1})))
    assert list(Tags([0, 8])) != list(Tags([8, 0]))
    assert digest(Tags([0, 8])) == digest(Tags([8, 0]))
    elsewhere = dataclass(type("Order", (), {"__annotations__": {"name": str, "tags": Any}}))
    assert digest(elsewhere("o", None)) == digest(Order("o"))


def test_other_arguments_have_other_digests() -> None:
    cycle: dict[int, Any] = {}
    cycle[1] = cycle
    values = [1, 1.0, True, "1", [1], (1,), {1}, {1: 1}, {1: 2}, {2: 1}, Order("a"), Order("b")]
    values += [OrderedDict(a=1, b=1), OrderedDict(b=1, a=1), cycle, np.ones(2), np.ones(3)]
    digests = [digest(value) for value in values]
    digests += [digest(1, 2), digest(1, 2, 3), digest(1, 2, c=3), digest(1, a=2), digest(1, c=True)]
    assert len(set(digests)) == len(digests)


def test_a_digest_is_the_same_in_every_process_and_release() -> None:
    code = (
        "from paxos_ray.machines.classes.call_digest import call_digest\n"
        "value = {'tags': set('abcdef'), 'price': 1.5, 'rows': [(1, None, b'x')]}\n"
        "print(call_digest('put', (['key', 'value'], {}), ('k',), {'value': value}).hex())"
    )
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout
    assert printed.strip() == b"7c752a3c07917555f33d0b9a1bc085d4"
