"""Events that a call publishes are copied. If there are too many, one event says so instead."""

import copy
import pickle
from importlib import import_module
from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.context import MISSED, Context, Event
from paxos_ray.machines.errors import InvalidArguments


@pytest.fixture(autouse=True)
def _few(monkeypatch: pytest.MonkeyPatch) -> None:
    contexts = import_module(Context.__module__)  # `machines.context` is the function
    monkeypatch.setattr(contexts, "MANY_EVENTS", 3)
    monkeypatch.setattr(contexts, "MAX_EVENTS_PER_ENTRY", 7)


def context(events: list[Event], index: int = 0) -> Context:
    return Context(Position(1, 1), 0, index=index, object="a", events=events)


def published(events: list[Event]) -> list[tuple[int, Any]]:
    return [(event.index, event.value) for event in events]


def test_a_call_that_publishes_too_many_events_publishes_only_missed() -> None:
    events: list[Event] = []
    for index, count in enumerate((3, 4, 9, 1)):
        present = context(events, index)
        for number in range(count):
            present.publish(number)
    assert published(events) == [(0, 0), (0, 1), (0, 2), (1, MISSED), (2, MISSED), (3, 0)]


def test_the_calls_of_an_entry_share_one_event_limit() -> None:
    events: list[Event] = []
    for index in range(5):
        present = context(events, index)
        present.publish("one")
        present.publish("two")
    assert published(events)[6:] == [(3, MISSED), (4, MISSED)]


def test_a_call_may_publish_missed_itself_and_withdraw_it() -> None:
    events: list[Event] = []
    context(events).publish("before")
    present = context(events, 1)
    present.publish("one")
    present.miss()
    present.publish("two")
    present.miss()
    assert published(events) == [(0, "before"), (1, MISSED)]
    present.withdraw()
    assert published(events) == [(0, "before")]


def test_missed_is_the_same_object_after_a_copy() -> None:
    assert pickle.loads(pickle.dumps(MISSED)) is MISSED
    assert copy.deepcopy([MISSED]) == [MISSED]


def test_published_events_are_plain_copies() -> None:
    events: list[Event] = []
    value = {"a": [1, {2}, (3, [4])], ("b", 5): frozenset((6,))}
    context(events).publish(value)
    assert events[0].value == value
    value["a"][2][1].append(7)  # type: ignore[index]
    assert events[0].value["a"] == [1, {2}, (3, [4])]
    deep: Any = 0
    for _ in range(101):
        deep = [deep]
    for wrong in (object(), [object()], {"a": object()}, deep):
        with pytest.raises(InvalidArguments):
            context(events, 1).publish(wrong)
