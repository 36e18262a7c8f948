"""Copies of an island's events merge, and stay bounded without losing what matters."""

import pickle

import pytest

from paxos_ray import IslandEvent
from paxos_ray.wire.events import START, EventList, duration, from_rows, to_rows


def event(time: float, kind: str = "died", subject: str = "a", id: str = "") -> IslandEvent:
    return IslandEvent(time, kind, "info", "Text.", subject=subject, id=id or f"{kind} {time}")


def test_of_two_events_with_one_id_the_earlier_is_kept_in_any_order() -> None:
    events = [event(3.0, id="death"), event(2.0, "elected"), event(1.0, id="death")]
    for order in (events, events[::-1]):
        known = EventList()
        known.merge(order)
        assert known.events == [events[2], events[1]]
        assert known.merge(order) == [], "or two copies would send them back and forth"


def test_a_mark_returns_later_arrivals_and_another_copys_mark_returns_all() -> None:
    known = EventList()
    known.merge([event(5.0)])
    mark = known.mark
    known.merge([event(1.0)])
    assert known.since(mark) == [event(1.0)]
    assert len(known.since(START)) == len(known.since((EventList().mark[0], 99))) == 2


def test_a_cause_that_flaps_displaces_only_its_own_events() -> None:
    known = EventList(limit=20)
    incident = [event(1.0, "silent"), event(2.0, "elected", "b"), event(3.0, "died")]
    known.merge(incident)
    for second in range(10, 500):
        known.merge([event(second, "silent", "c"), event(second + 0.5, "returned", "c")])
    assert len(known.events) == 20
    assert known.events[:3] == incident
    assert known.events[-1] == event(499.5, "returned", "c")
    assert known.merge([event(10, "silent", "c")]) == [], "it was dropped, and is so again"


def test_messages_name_no_class_and_later_fields_are_dropped() -> None:
    (row,) = to_rows([event(1.0)])
    assert b"paxos_ray" not in pickle.dumps(row), "earlier releases could not read the message"
    assert from_rows(((*row, "later"),)) == (event(1.0),)


@pytest.mark.parametrize(
    ("seconds", "text"), [(0.0001, "1 ms"), (0.041, "41 ms"), (0.9999, "1.0 s"), (600, "10 min")]
)
def test_durations(seconds: float, text: str) -> None:
    assert duration(seconds) == text
