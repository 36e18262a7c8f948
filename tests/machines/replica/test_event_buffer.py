"""The latest events: which are kept for each object, and how missing ones are reported."""

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Event
from paxos_ray.machines.replica import event_buffer as rings
from paxos_ray.machines.replica.event_buffer import (
    ABSENT,
    AHEAD,
    AVAILABLE,
    EVENT_BYTES,
    GONE,
    EventRing,
    FoundEvents,
    Prefix,
    event_size,
    matches,
)
from paxos_ray.machines.values.limits import VALUE_BYTES, heft_of

ONE = event_size("k", 0)


def event(entry: int, object: str = "a", key: Any = "k", value: Any = 0) -> Event:
    return Event(Position(1, entry), 0, object, key, value)


def filled(limit: int, *entries: list[Event]) -> EventRing:
    ring = EventRing(limit)
    for number, events in enumerate(entries, 1):
        ring.append(Position(1, number), events)
    return ring


def found_after(ring: EventRing, since: Position, object: str, keys: Any, size: int) -> FoundEvents:
    return ring.sight(since, object).pick(keys, size)


def values(ring: EventRing, entry: int, object: str = "a", keys: Any = None) -> list[Any]:
    found = found_after(ring, Position(1, entry), object, keys, 1 << 20)
    assert (found.verdict, found.upto) == (AVAILABLE, ring.top)
    return [value for _, _, _, value in found.events]


def test_a_ring_is_absent_before_there_is_a_state() -> None:
    ring = EventRing(1_000)
    assert found_after(ring, NOTHING, "a", None, 1).verdict == ABSENT
    ring.restart(Position(3, 4))
    assert found_after(ring, Position(3, 4), "a", None, 1).verdict == AVAILABLE
    assert found_after(ring, Position(3, 3), "a", None, 1).verdict == GONE
    assert found_after(ring, Position(3, 5), "a", None, 1).verdict == AHEAD


def test_events_are_found_by_object_and_key_in_order() -> None:
    ring = filled(
        1 << 20,
        [event(1, value=1), event(1, "b", value=2), event(1, key="l", value=3)],
        [],
        [event(3, key=["no", "hash"], value=4), event(3, value=5)],
    )
    assert values(ring, 0) == [1, 3, 4, 5]
    assert values(ring, 1) == values(ring, 2) == [4, 5]
    assert values(ring, 3) == []
    assert values(ring, 0, "b") == [2]
    assert values(ring, 0, "c") == []
    assert values(ring, 0, keys=frozenset("k")) == [1, 5]
    assert values(ring, 0, keys=(["no", "hash"], "l")) == [3, 4]
    found = found_after(ring, NOTHING, "a", frozenset("l"), 1 << 20)
    assert found.events == ((Position(1, 1), 0, "l", 3),)
    assert found.weight == event_size("l", 3)


def test_a_result_is_bounded_but_never_has_only_part_of_an_entry() -> None:
    ring = filled(1 << 20, [event(1), event(1)], [event(2, "b")], [event(3)], [event(4)])
    for size, upto, count in ((0, 0, 0), (1, 1, 2), (2 * ONE, 1, 2), (2 * ONE + 1, 3, 3)):
        found = found_after(ring, Position(1, 0), "a", None, size)
        assert (found.upto, len(found.events)) == (Position(1, upto), count)
    assert found_after(ring, Position(1, 0), "a", None, 3 * ONE + 1).upto == ring.top
    assert found_after(ring, Position(1, 0), "c", None, 0).upto == ring.top


def test_the_earliest_events_are_dropped_and_reported_as_gone() -> None:
    ring = filled(3 * ONE, *([event(number, value=number)] for number in range(1, 6)))
    assert (ring.weight, ring.earliest, len(ring.groups())) == (3 * ONE, Position(1, 2), 3)
    assert values(ring, 2) == [3, 4, 5]
    assert found_after(ring, Position(1, 1), "a", None, 9).verdict == GONE
    assert found_after(ring, Position(1, 1), "another", None, 9).verdict == AVAILABLE, (
        "it lacks nothing"
    )


def test_an_entry_beyond_the_limit_leaves_a_gap_and_displaces_no_other() -> None:
    ring = filled(
        4 * ONE + EVENT_BYTES,
        [event(1, value=1)],
        [event(2, "b", value=2)],
        [event(3, value="x" * 9_999), event(3, "b", value=3)],
        [event(4, value=4)],
    )
    assert ring.weight == 4 * ONE + EVENT_BYTES
    assert values(ring, 0, "b") == [2, 3]
    before = found_after(ring, NOTHING, "a", None, 1 << 20)
    assert (before.verdict, before.upto) == (AVAILABLE, Position(1, 1)), (
        "events before the gap are read"
    )
    assert [value for _, _, _, value in before.events] == [1]
    gap = found_after(ring, before.upto, "a", frozenset("another"), 1 << 20)
    assert (gap.verdict, gap.earliest) == (GONE, Position(1, 3))
    assert values(ring, 3) == [4]
    assert ring.earliest == Position(1, 3)


def test_a_call_that_reports_missed_events_leaves_a_gap() -> None:
    ring = filled(1 << 20, [event(1, value=MISSED)])
    assert found_after(ring, NOTHING, "a", None, 1 << 20).verdict == GONE
    assert (len(ring.groups()), ring.weight) == (1, EVENT_BYTES)


def test_gaps_are_dropped_too() -> None:
    ring = filled(ONE, [event(1, value=MISSED)], [event(2, "b")], [event(3, "b", value=3)])
    assert len(ring.groups()) == 1
    found = found_after(ring, NOTHING, "a", None, 9)
    assert (found.verdict, found.earliest) == (GONE, Position(1, 1))
    assert values(ring, 2, "b") == [3]


def test_an_object_misses_only_its_own_dropped_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rings, "MAX_TRACKED_OBJECTS", 2)
    ring = filled(ONE, *([event(number, name)] for number, name in enumerate("xyabab", 1)))
    for name, lost in {"b": 4, "a": 5, "y": 2, "x": 2, "never": 2}.items():
        # The last dropped event is remembered for two objects. For all others, that of `y` counts.
        assert found_after(ring, Position(1, lost), name, None, 9).verdict == AVAILABLE
        found = found_after(ring, Position(1, lost - 1), name, None, 9)
        assert (found.verdict, found.earliest) == (GONE, Position(1, lost))
    ring.restart(Position(1, 9))
    assert found_after(ring, Position(1, 8), "never", None, 9).verdict == GONE


def test_after_a_restart_earlier_events_are_gone() -> None:
    ring = filled(1 << 20, [event(1)], [event(2)])
    ring.restart(Position(1, 7))
    assert (ring.weight, len(ring.groups())) == (0, 0)
    ring.append(Position(1, 8), [event(8, value=8)])
    assert values(ring, 7) == [8]
    assert found_after(ring, Position(1, 6), "a", None, 9).verdict == GONE


def test_entries_must_be_in_order() -> None:
    ring = filled(1_000, [event(1)])
    with pytest.raises(AssertionError):
        ring.append(Position(1, 1), [])


@given(
    st.integers(1, 8 * ONE),
    st.lists(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from("kl")), max_size=3)),
    st.integers(0, 20),
    st.integers(0, 4 * ONE),
)
@example(737, [[("a", "k")], [("a", "k"), ("a", "k")]], 0, 0)  # a gap after an event that is kept
def test_all_events_since_the_earliest_are_kept(
    limit: int, entries: list[list[tuple[str, str]]], since: int, size: int
) -> None:
    published = [
        [event(number, object, key, (number, at)) for at, (object, key) in enumerate(each)]
        for number, each in enumerate(entries, 1)
    ]
    ring = filled(limit, *published)
    assert ring.weight <= limit
    for name in "abc":
        for keys in (None, frozenset("k")):
            after, received = Position(1, min(since, len(published))), []
            began = after
            if published and found_after(ring, after, name, keys, 1).verdict == GONE:
                assert after < ring.earliest
                assert any(
                    began < one.position <= ring.earliest and one.object == name
                    for each in published
                    for one in each
                )
                continue
            while published and after < ring.top:
                found = found_after(ring, after, name, keys, size + 1)
                if found.verdict == GONE:
                    gap = [one for one in published[found.earliest.entry - 1] if one.object == name]
                    assert sum(event_size(one.key, one.value) for one in gap) > limit
                    assert after < found.earliest <= ring.earliest
                    break
                assert found.verdict == AVAILABLE
                assert found.upto > after
                received += [value for _, _, _, value in found.events]
                after = found.upto
            assert received == [
                one.value
                for each in published
                for one in each
                if began < one.position <= after and one.object == name
                if keys is None or one.key in keys
            ]


def test_weights() -> None:
    assert heft_of(None) == heft_of(7) == VALUE_BYTES
    assert heft_of("abc") == heft_of(b"abc") == VALUE_BYTES + 3
    assert heft_of(("abc", [1])) == 4 * VALUE_BYTES + 3
    assert heft_of({"a": 1}) == 3 * VALUE_BYTES + 1
    assert event_size("k", 0) == EVENT_BYTES + 2 * VALUE_BYTES + 1


def test_weighing_stops_at_the_limit() -> None:
    assert heft_of([0] * 1_000, 10 * VALUE_BYTES) < 12 * VALUE_BYTES
    assert heft_of({key: [0] * 1_000 for key in range(99)}, 10 * VALUE_BYTES) < 14 * VALUE_BYTES
    assert heft_of([[[0] * 9] * 9] * 9, 1 << 20) == (1 + 9 + 81 + 729) * VALUE_BYTES


def test_keys_are_compared_as_in_python() -> None:
    assert matches(frozenset((1, "a")), True)
    assert not matches(frozenset((1, "a")), "b")
    assert not matches(frozenset((1, "a")), [1])
    assert matches(([1],), [1])


def test_a_prefix_selects_string_keys_that_start_with_it() -> None:
    ring = filled(1 << 20, [event(1, key=key, value=key) for key in ("ab", "a", ["ab"], None, "b")])
    assert values(ring, 0, keys=Prefix("a")) == ["ab", "a"]
    assert values(ring, 0, keys=Prefix("")) == ["ab", "a", "b"]
