"""Watches that share a request get the same events as with requests of their own."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.client.streams.event_buffer import EventBuffer
from paxos_ray.client.streams.event_groups import together
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import Keys, Prefix
from paxos_ray.procession import EMPTY
from paxos_ray.serving.event_feed import EventFeed

BEGAN = Position(1, 0)
KEYS: list[Any] = ["a", "ab", 1, None, ("b", 2), frozenset((3,))]


def post(object: str, keys: Keys | None, since: int = 0) -> EventBuffer:
    return EventBuffer(object, keys, Position(1, since), 1 << 20)


def taken(post: EventBuffer) -> list[tuple[Any, Any]]:
    found = []
    while (change := post.take()) is not EMPTY:
        found.append((change.key, change.event))  # type: ignore[union-attr]
    return found


def test_watches_at_the_same_position_share_a_request() -> None:
    posts = [post("lock", frozenset((number, None))) for number in range(100)]
    other = [post("lock", frozenset((1,)), since=1), post("map", frozenset((1,)))]
    whole = [*(post("lock", None) for _ in range(9)), post("lock", Prefix("a"))]
    unlike = post("lock", ([1],))
    groups = together([*posts, *other, *whole, unlike])
    assert [len(group.buffers) for group in groups] == [100, 1, 1, 9, 1, 1]
    assert groups[0].want().keys == frozenset((*range(100), None))
    assert groups[3].want().keys is None
    assert groups[4].want().prefix == "a"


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
    told: list[list[Any]] = []
    for gather in (together, lambda posts: [group for p in posts for group in together([p])]):
        posts = [post("x", keys) for keys in wanted]
        groups = gather(posts)
        found = board.wait("me", [group.want() for group in groups], 0)
        for group, each in zip(groups, found, strict=True):
            group.put(each)
        assert {each.reached for each in posts} == {Position(1, len(events))}
        told.append([taken(each) for each in posts])
    assert told[0] == told[1]
