"""Copies of an island's story merge, and stay bounded without losing what matters."""

from __future__ import annotations

import pickle

import pytest

from paxos_ray import IslandEvent
from paxos_ray.wire.story import START, Story, duration, from_rows, to_rows


def event(time: float, kind: str = "died", subject: str = "a", id: str = "") -> IslandEvent:
    return IslandEvent(time, kind, "info", "Text.", subject=subject, id=id or f"{kind} {time}")


def test_of_two_events_with_one_id_the_earlier_is_kept_in_any_order() -> None:
    events = [event(3.0, id="death"), event(2.0, "elected"), event(1.0, id="death")]
    for order in (events, events[::-1]):
        story = Story()
        story.merge(order)
        assert story.events == [events[2], events[1]]
        assert story.merge(order) == [], "or two copies would send them back and forth"


def test_a_mark_gives_later_arrivals_and_that_of_another_copy_gives_all() -> None:
    story = Story()
    story.merge([event(5.0)])
    mark = story.mark
    story.merge([event(1.0)])
    assert story.since(mark) == [event(1.0)]
    assert len(story.since(START)) == len(story.since((Story().mark[0], 99))) == 2


def test_a_cause_that_flaps_displaces_only_its_own_events() -> None:
    story = Story(limit=20)
    incident = [event(1.0, "silent"), event(2.0, "elected", "b"), event(3.0, "died")]
    story.merge(incident)
    for second in range(10, 500):
        story.merge([event(second, "silent", "c"), event(second + 0.5, "returned", "c")])
    assert len(story.events) == 20
    assert story.events[:3] == incident
    assert story.events[-1] == event(499.5, "returned", "c")
    assert story.merge([event(10, "silent", "c")]) == [], "it was dropped, and is so again"


def test_messages_name_no_class_and_later_fields_are_dropped() -> None:
    (row,) = to_rows([event(1.0)])
    assert b"paxos_ray" not in pickle.dumps(row), "earlier releases could not read the message"
    assert from_rows(((*row, "later"),)) == (event(1.0),)


@pytest.mark.parametrize(
    ("seconds", "text"), [(0.0001, "1 ms"), (0.041, "41 ms"), (0.9999, "1.0 s"), (600, "10 min")]
)
def test_durations(seconds: float, text: str) -> None:
    assert duration(seconds) == text
