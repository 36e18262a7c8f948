"""Watches that share a request get the same events as with requests of their own."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.client.streams.event_buffer import EventBuffer, group_buffers
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import Keys, Prefix
from paxos_ray.procession import EMPTY
from paxos_ray.serving.event_feed import EventFeed

BEGAN = Position(1, 0)
KEYS: list[Any] = ["a", "ab", 1, None, ("b", 2), frozenset((3,))]


def buffer(object: str, keys: Keys | None, since: int = 0) -> EventBuffer:
    return EventBuffer(object, keys, Position(1, since), 1 << 20)


def taken(buffer: EventBuffer) -> list[tuple[Any, Any]]:
    found = []
    while (change := buffer.take()) is not EMPTY:
        found.append((change.key, change.event))  # type: ignore[union-attr]
    return found


def test_watches_at_the_same_position_share_a_request() -> None:
    buffers = [buffer("lock", frozenset((number, None))) for number in range(100)]
    other = [buffer("lock", frozenset((1,)), since=1), buffer("map", frozenset((1,)))]
    whole = [*(buffer("lock", None) for _ in range(9)), buffer("lock", Prefix("a"))]
    unlike = buffer("lock", ([1],))
    groups = group_buffers([*buffers, *other, *whole, unlike])
    assert [len(group.buffers) for group in groups] == [100, 1, 1, 9, 1, 1]
    assert groups[0].request().keys == frozenset((*range(100), None))
    assert groups[3].request().keys is None
    assert groups[4].request().prefix == "a"


@given(
    st.lists(
        st.one_of(
            st.none(),
            st.frozensets(st.sampled_from(KEYS), max_size=3),
            st.sampled_from([Prefix("a"), ([7], "a")]),
        ),
        min_size=1,
    ),
    st.lists(st.sampled_from([*KEYS, True, [7], {3}]), max_size=9),
)
def test_each_watch_gets_its_events_and_the_position_reached(
    wanted: list[Keys | None], events: list[Any]
) -> None:
    board = EventFeed(1 << 20)
    board.append(BEGAN, ())
    for number, key in enumerate(events, 1):
        position = Position(1, number)
        board.append(position, [Event(position, 0, "x", key, number)])
    outcome: list[list[Any]] = []
    for gather in (
        group_buffers,
        lambda buffers: [group for p in buffers for group in group_buffers([p])],
    ):
        buffers = [buffer("x", keys) for keys in wanted]
        groups = gather(buffers)
        found = board.wait("me", [group.request() for group in groups], 0)
        for group, each in zip(groups, found, strict=True):
            group.put(each)
        assert {each.reached for each in buffers} == {Position(1, len(events))}
        outcome.append([taken(each) for each in buffers])
    assert outcome[0] == outcome[1]
