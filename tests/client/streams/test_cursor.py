"""A cursor that is offered entries one by one holds no more than its limit."""

from paxos_ray.client.streams.cursor import Cursor
from paxos_ray.core.position import Position
from paxos_ray.procession import END
from paxos_ray.wire.messages import Record


def record(entry: int) -> Record:
    return Record(Position(1, entry), 0, b"", 0, None)


def test_an_entry_that_does_not_fit_waits_until_half_of_the_buffer_is_free() -> None:
    cursor: Cursor[Record] = Cursor(Position(1, 0), limit=45)
    wakes: list[int] = []
    cursor.on_room = lambda: wakes.append(cursor.size)
    assert [cursor.offer(record(n), 10) for n in range(1, 6)] == [True] * 4 + [False]
    assert (cursor.size, cursor.reached, cursor.position) == (40, Position(1, 4), Position(1, 0))
    assert [cursor.take() for _ in range(3)] == [record(1), record(2), record(3)]
    assert (wakes, cursor.position) == ([20], Position(1, 3))


def test_an_entry_above_the_limit_passes_alone() -> None:
    cursor: Cursor[Record] = Cursor(Position(1, 0), limit=10)
    wakes: list[int] = []
    cursor.on_room = lambda: wakes.append(cursor.size)
    assert cursor.offer(record(1), 1)
    assert not cursor.offer(record(2), 100)
    cursor.take()
    assert wakes == [0]
    assert cursor.offer(record(2), 100)
    assert not cursor.offer(record(3), 1)


def test_a_closed_cursor_keeps_its_position() -> None:
    cursor: Cursor[Record] = Cursor(Position(1, 0), limit=10)
    cursor.offer(record(1), 1)
    cursor.close()
    cursor.offer(record(2), 1)
    assert (cursor.take(), cursor.position, cursor.size) == (END, Position(1, 0), 0)
