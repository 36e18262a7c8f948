"""A watch gets each event once, in order and without gaps, whatever responses arrive."""

import gc
import weakref
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.client.live_iterator import Notifier
from paxos_ray.client.streams.event_buffer import EventBuffer
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import event_size
from paxos_ray.procession import EMPTY, END, Absent
from paxos_ray.wire.errors import EventsGone, InvalidArgument
from tests.support.collector import ends

ONE = event_size("k", 1)


def at(entry: int) -> Position:
    return Position(1, entry)


def events(*entries: int) -> list[tuple[Position, int, Any, Any]]:
    return [(at(entry), 0, "k", entry) for entry in entries]


def taken(buffer: EventBuffer) -> list[Any]:
    found = []
    while not isinstance(change := buffer.take(), Absent):
        found.append(change.event)
    return found


def test_late_responses_and_responses_after_a_gap_are_ignored() -> None:
    buffer = EventBuffer("a", None, at(0), 1 << 20)
    buffer.put(at(0), events(1, 2), at(3))
    buffer.put(at(0), events(1, 2), at(2))
    buffer.put(at(4), events(5), at(5))
    assert taken(buffer) == [1, 2]
    buffer.put(at(1), events(2, 4), at(4))
    assert taken(buffer) == [4]
    assert buffer.reached == at(4)


@given(st.lists(st.tuples(st.integers(0, 20), st.integers(0, 6))))
def test_each_event_is_delivered_once_and_in_order(answers: list[tuple[int, int]]) -> None:
    buffer = EventBuffer("a", None, at(0), 1 << 20)
    for since, length in answers:
        buffer.put(at(since), events(*range(since + 1, since + length + 1)), at(since + length))
    assert buffer.reached is not None
    assert taken(buffer) == list(range(1, buffer.reached.entry + 1))


def test_no_event_is_delivered_before_the_first_position_is_known() -> None:
    buffer = EventBuffer("a", None, None, 1 << 20)
    assert buffer.poll_start() is EMPTY
    buffer.put(at(0), events(1), at(1))
    assert buffer.take() is EMPTY
    buffer.begin(at(1))
    assert buffer.poll_start() is None
    buffer.put(at(0), events(1, 2), at(2))
    assert taken(buffer) == [2]


def test_a_watch_starts_once_and_not_beyond_the_end_of_the_log() -> None:
    buffer = EventBuffer("a", None, None, 1 << 20)
    buffer.begin(at(1))
    buffer.begin(at(2))
    assert buffer.reached == at(1)
    buffer = EventBuffer("a", None, at(5), 1 << 20)
    assert not buffer.trusted
    buffer.check(at(5))
    assert buffer.trusted
    assert buffer.take() is EMPTY
    buffer.check(at(4))  # an older answer, after the position was confirmed
    assert buffer.take() is EMPTY
    beyond = EventBuffer("a", None, at(5), 1 << 20)
    beyond.check(at(4))
    with pytest.raises(InvalidArgument, match="1/5 is not in it"):
        beyond.take()


def test_the_position_is_after_whole_entries() -> None:
    buffer = EventBuffer("a", None, at(0), 1 << 20)
    assert buffer.position == at(0)
    buffer.put(at(0), events(1, 2, 2, 3), at(5))
    expected = [at(0), at(1), at(1), at(2), at(5)]
    positions = [buffer.position]
    while buffer.take() is not EMPTY:
        positions.append(buffer.position)
    assert positions == expected
    buffer.put(at(5), events(6, 6), at(6))
    assert buffer.position == at(5)
    buffer.take()
    assert buffer.position == at(5)


def test_the_position_of_a_closed_watch_is_before_undelivered_events() -> None:
    buffer = EventBuffer("a", None, at(0), 1 << 20)
    buffer.put(at(0), events(1, 2), at(3))
    buffer.take()
    buffer.close()
    assert buffer.position == at(1)
    buffer.close()
    assert buffer.position == at(1)
    idle = EventBuffer("a", None, at(0), 1 << 20)
    idle.put(at(0), (), at(3))
    idle.close()
    assert idle.position == at(3)


def test_a_full_buffer_has_space_again_when_half_of_it_is_taken() -> None:
    buffer = EventBuffer("a", None, at(0), 4 * ONE)
    assert buffer.room == 4 * ONE
    buffer.put(at(0), events(1, 2, 3), at(3))
    assert buffer.room == ONE
    buffer.put(at(3), events(4, 5), at(5))
    assert buffer.room == 0
    for _ in range(2):
        buffer.take()
        assert buffer.room == 0
    buffer.take()
    assert buffer.room == 2 * ONE


def test_an_error_comes_after_the_events_before_it() -> None:
    buffer, calls = EventBuffer("a", None, at(0), 1 << 20), []
    with buffer.notifier.subscribed(lambda: calls.append(1)):
        buffer.put(at(0), (), at(1))
        assert calls == []
        buffer.put(at(1), events(2), at(2))
        buffer.end(EventsGone(at(2), at(9)))
        assert len(calls) == 2
    buffer.put(at(2), events(3), at(3))
    assert buffer.take() is not EMPTY
    for _ in range(2):
        with pytest.raises(EventsGone):
            buffer.take()
        with pytest.raises(EventsGone):
            buffer.poll_start()


def test_a_closed_buffer_accepts_and_delivers_nothing() -> None:
    buffer = EventBuffer("a", None, at(0), 1 << 20)
    buffer.put(at(0), events(1), at(1))
    buffer.close()
    assert buffer.take() is END
    buffer.put(at(1), events(2), at(2))
    assert buffer.take() is END
    assert buffer.over
    ended = EventBuffer("a", None, None, 1 << 20)
    ended.end()
    assert ended.take() is END
    assert ended.poll_start() is None


def test_a_watch_may_be_garbage_collected_while_it_gets_events() -> None:
    class Watch:
        def __init__(self) -> None:
            self.itself = self

    buffer = EventBuffer("a", None, at(0), 1 << 20)
    weakref.finalize(Watch(), buffer.close)

    def collected() -> Iterator[tuple[Position, int, Any, Any]]:
        yield from events(1)
        gc.collect()
        assert buffer.closed
        yield from events(2)

    assert ends(lambda: buffer.put(at(0), collected(), at(2)))
    assert buffer.over
    assert buffer.take() is END


def test_listeners_may_come_and_go_while_they_are_called() -> None:
    class Busy(list[Any]):
        def append(self, call: Any) -> None:
            super().append(call)
            if len(self) == 1:
                with calls.subscribed(notified.clear):
                    calls.notify()

        def remove(self, call: Any) -> None:
            super().remove(call)
            calls.notify()

    calls, notified = Notifier(), [1]
    calls._callbacks = Busy()

    def come() -> None:
        with calls.subscribed(lambda: notified.append(2)):
            calls.notify()

    assert ends(come)
    assert (notified, len(calls._callbacks)) == ([2, 2], 0)
