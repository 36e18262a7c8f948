"""The results of calls that change something have a limit."""

from typing import Any

import pytest

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes import results
from paxos_ray.machines.classes.decorators import query, replicated
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.values import limits

SESSION = Position(1, 1)


@replicated
class Box:
    """Returns lists of any length."""

    def __init__(self) -> None:
        self.count = 0

    def fill(self, count: int) -> list[int]:
        self.count += count
        return [0] * count

    @query
    def read(self, count: int) -> list[int]:
        return [self.count] * count


class Island:
    """A replica at that feature level, with one `Box`."""

    def __init__(self, level: int) -> None:
        self.replica = Replica()
        self.replica.apply(Entry(SESSION, NOTHING, 0, encode_open(1_000_000)))
        self.call("", "deploy", "box", *pack_for_deployment(Box), pack(((), {})))
        self.replica.level = level

    def call(self, name: str, method: str, *arguments: Any) -> Any:
        before = self.replica.applied
        body = encode_batch(SESSION, before.entry, 0, [(name, method, arguments)])
        applied = self.replica.apply(Entry(Position(1, before.entry + 1), before, 0, body))
        assert applied is not None
        return value_of(applied.replies[0])

    def fill(self, count: int) -> Any:
        return self.call("box", "fill", pack(((count,), {})))

    def read(self, count: int) -> Any:
        return value_of(self.replica.ask("box", "read", (pack(((count,), {})),)))


def test_a_call_with_too_large_a_result_is_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANSWER_BYTES", 1_000)
    island = Island(Feature.BOUNDED_ANSWERS)
    assert island.fill(10) == [0] * 10
    with pytest.raises(TooLarge, match="undone"):
        island.fill(100)
    assert island.read(100) == [10] * 100, "the caller limits the answers of queries"


def test_a_transaction_with_too_large_a_result_is_undone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ANSWER_BYTES", 1_000)
    for level in (Feature.BOUNDED_ANSWERS, Feature.BOUNDED_ANSWERS - 1):
        island = Island(level)
        island.call("m", "map.put", "key", "x" * 100)
        calls = [("put", "other", 1), *[("get", "key")] * 20]
        if level < Feature.BOUNDED_ANSWERS:
            assert len(island.call("m", "map.transaction", [], calls)[1]) == 21
            continue
        with pytest.raises(TooLarge, match="undone"):
            island.call("m", "map.transaction", [], calls)
        assert value_of(island.replica.ask("m", "map.count", ())) == 1


def test_citizens_of_earlier_releases_have_no_such_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "ANSWER_BYTES", 1_000)
    assert Island(Feature.BOUNDED_ANSWERS - 1).fill(100) == [0] * 100


def test_a_query_result_has_a_digest_only_if_it_is_compared() -> None:
    island = Island(Feature.BOUNDED_ANSWERS)
    query: Any = ("box", "read", (pack(((3,), {})),))
    compared = island.replica.ask(*query)
    with results.without_digests():
        plain = island.replica.ask(*query)
    assert value_of(plain) == value_of(compared) == [0, 0, 0]
    assert (plain.value[0], len(compared.value[0])) == (b"", 16)
