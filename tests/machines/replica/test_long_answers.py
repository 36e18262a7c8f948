"""Long responses of maps and queues are sent in parts. They are the same as otherwise, or
rejected."""

from collections.abc import Generator
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.paging import paged_map
from paxos_ray.machines.replica import long_answers, long_queries
from paxos_ray.machines.replica.long_answers import (
    MapExcerpt,
    QueueExcerpt,
    answer_query,
    limit_size,
)
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import ERROR, OK, RESULT, Reply, decode_replies, encode_replies

KEYS = ["", "a", "aa", "ab", "ab\U0010ffff", "abc", "b", "ba", "c", "\U0010ffff", "\U0010ffffa"]


def filled(keys: list[str]) -> Replica:
    """Return a replica with a map of these keys, in pages of two."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(paged_map, "PAGE", 2)
        return _filled(keys)


def _filled(keys: list[str]) -> Replica:
    replica = Replica()
    session = Position(1, 1)
    replica.apply(Entry(session, NOTHING, 0, encode_open(1_000_000)))
    puts: list[Any] = [("m", "map.put", (key, [key, 1.5])) for key in keys]
    replica.apply(Entry(Position(1, 2), session, 0, encode_batch(session, 1, 0, puts)))
    return replica


def whole(steps: Generator[None, None, Reply]) -> Reply:
    while True:
        try:
            next(steps)
        except StopIteration as done:
            reply: Reply = done.value
            return reply


@pytest.fixture(scope="module")
def replica() -> Replica:
    return filled(KEYS)


@given(
    st.one_of(
        st.tuples(
            st.just("map.range"),
            st.tuples(
                st.sampled_from(KEYS),
                st.one_of(st.none(), st.sampled_from(KEYS)),
                st.one_of(st.none(), st.integers(1, 12)),
                st.booleans(),
            ),
            st.integers(0, 4),
        ),
        st.tuples(
            st.just("map.prefix"),
            st.tuples(
                st.sampled_from(KEYS),
                st.one_of(st.none(), st.integers(1, 12)),
                st.one_of(st.none(), st.sampled_from(KEYS)),
            ),
            st.integers(1, 3),
        ),
    )
)
def test_an_excerpt_equals_the_maps_result(
    replica: Replica, asked: tuple[str, tuple[Any, ...], int]
) -> None:
    method, arguments, count = asked
    query = ("m", method, arguments[:count])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(long_answers, "PIECE", 2)
        patch.setattr(long_queries, "PIECE", 2)
        found = answer_query(replica, query)
        if isinstance(found, MapExcerpt):
            found = whole(found.encode(1 << 20))
    assert decode_replies(encode_replies([found])) == [replica.ask(*query)]


def test_an_excerpt_does_not_change_with_the_map(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_answers, "PIECE", 2)
    monkeypatch.setattr(long_queries, "PIECE", 2)
    replica = filled(KEYS)
    before = replica.ask("m", "map.range")
    found = answer_query(replica, ("m", "map.range", ()))
    assert isinstance(found, MapExcerpt)
    body = encode_batch(Position(1, 1), len(KEYS) + 1, 0, [("m", "map.delete_range", ())])
    replica.apply(Entry(Position(1, 3), Position(1, 2), 0, body))
    assert decode_replies(encode_replies([whole(found.encode(1 << 20))])) == [before]


def test_a_response_that_is_too_large_is_rejected_before_all_is_encoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(long_answers, "PIECE", 2)
    monkeypatch.setattr(long_queries, "PIECE", 2)
    found = answer_query(filled(KEYS), ("m", "map.range", ()))
    assert isinstance(found, MapExcerpt)
    steps = found.encode(100)
    next(steps)
    with pytest.raises(StopIteration) as ended:
        next(steps)
    with pytest.raises(TooLarge, match=r"more than 100 bytes .* with `limit`, .* cursor"):
        value_of(ended.value.value)


def test_an_oversized_response_from_a_users_object_is_rejected() -> None:
    reply = Reply(RESULT, (b"", b"x" * 11))
    assert limit_size(reply, 11) is reply
    refused = limit_size(reply, 10)
    assert refused.status is ERROR
    with pytest.raises(TooLarge, match="return less at a time"):
        value_of(refused)


@pytest.mark.parametrize("method", ["set.members", "list.items"])
def test_many_values_of_a_set_or_list_can_be_too_large(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_answers, "PIECE", 2)
    monkeypatch.setattr(long_queries, "PIECE", 2)
    for count, status in ((2, OK), (3, ERROR)):
        there: Any = SimpleNamespace(ask=lambda *_, n=count: Reply(OK, ["x" * 10] * n))
        found = answer_query(there, ("seen", method, ()))
        assert isinstance(found, Reply)
        assert limit_size(found, 15).status is status
        assert limit_size(found, 1_000) == (OK, ["x" * 10] * count)


def test_invalid_arguments_are_rejected_as_usual(replica: Replica) -> None:
    for method, arguments in (
        ("map.range", (1,)),
        ("map.range", ("", None, 0)),
        ("map.prefix", ()),
    ):
        found = answer_query(replica, ("m", method, arguments))
        assert found == replica.ask("m", method, arguments)
        assert isinstance(found, Reply)
        assert found.status is ERROR


def test_the_items_of_a_queue_are_sent_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_answers, "PIECE", 4)
    monkeypatch.setattr(long_queries, "PIECE", 4)
    monkeypatch.setattr(paged_map, "PAGE", 2)
    replica = Replica()
    session = Position(1, 1)
    replica.apply(Entry(session, NOTHING, 0, encode_open(1_000_000)))
    calls: list[Any] = [("q", "queue.put", (f"item {at}", at % 3)) for at in range(9)]
    calls += [("q", "queue.take", ()), ("q", "queue.take", ()), ("q", "queue.release", (1,))]
    replica.apply(Entry(Position(1, 2), session, 0, encode_batch(session, 1, 0, calls)))
    for most in (1, 3, 4, 5, 7, 8, 100):
        query: Any = ("q", "queue.peek", (most,))
        right = replica.ask(*query)
        found = answer_query(replica, query)
        if most > 4:
            assert isinstance(found, QueueExcerpt)
            with pytest.raises(TooLarge, match="fewer items"):
                value_of(whole(found.encode(10)))
            found = whole(found.encode(1 << 20))
        assert isinstance(found, Reply)
        assert decode_replies(encode_replies([found])) == [right]
        assert len(right.value) == min(most, 8)
