"""The latest entries of the log, which a citizen keeps for readers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_ray.core.log import ENTRY_HEFT, NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.event_buffer import ABSENT, AVAILABLE, GONE
from paxos_ray.serving.log_tail import LogTail
from paxos_ray.wire.messages import UNKNOWN


class Writer:
    """Appends entries to a log tail, under successive governments."""

    def __init__(self, limit: int) -> None:
        self.tail = LogTail(limit)
        self.positions: list[Position] = []

    def write(self, size: int = 0, govern: bool = False) -> Position:
        before = self.positions[-1] if self.positions else self.tail.top
        if govern or not self.positions:
            position = Position(before.government + 1, 0)
        else:
            position = Position(before.government, before.entry + 1)
        self.tail.append(Entry(position, before, 0, b"x" * size), 1, b"reply")
        self.positions.append(position)
        return position

    def follows(self, since: Position, entries: int = 1_000, size: int = 1 << 20) -> list[Position]:
        extract = self.tail.after(since, entries, size)
        assert extract.verdict == AVAILABLE
        return [record.position for record in extract.records]


def test_nothing_is_said_before_there_is_a_state() -> None:
    assert LogTail(1_000).after(NOTHING, 1, 1).verdict == ABSENT


def test_extracts_are_limited_but_have_at_least_one_entry() -> None:
    writer = Writer(1 << 20)
    for n in range(10):
        writer.write(size=100, govern=n == 5)
    assert writer.follows(NOTHING) == writer.positions
    assert writer.follows(Position(1, 3)) == writer.positions[4:]
    assert writer.follows(Position(1, 3), entries=2) == writer.positions[4:6]
    assert writer.follows(Position(1, 3), size=3 * (ENTRY_HEFT + 105)) == writer.positions[4:7]
    assert writer.follows(Position(1, 3), size=1) == writer.positions[4:5]
    assert writer.follows(writer.positions[-1]) == []


def test_a_reader_ahead_of_this_citizen_gets_no_entries() -> None:
    writer = Writer(1_000)
    writer.write()
    assert writer.follows(Position(7, 3)) == []


def test_a_position_without_an_entry_is_unknown() -> None:
    writer = Writer(1 << 20)
    for n in range(4):
        writer.write(govern=n == 2)
    assert writer.tail.after(Position(1, 9), 9, 9_999).verdict == UNKNOWN


def test_the_earliest_entries_are_trimmed() -> None:
    writer = Writer(3 * (ENTRY_HEFT + 5))
    for _ in range(5):
        writer.write()
    assert len(writer.tail) == 3
    assert writer.tail.earliest == writer.positions[1]
    gone = writer.tail.after(writer.positions[0], 9, 9_999)
    assert (gone.verdict, gone.earliest, gone.top) == (GONE, Position(1, 1), Position(1, 4))
    assert writer.follows(writer.positions[1]) == writer.positions[2:]
    large = writer.write(size=10_000)
    assert writer.follows(writer.positions[-2]) == [large]
    assert len(writer.tail) == 1, "one is held, whatever it weighs"


def test_an_installed_snapshot_restarts_the_tail() -> None:
    writer = Writer(1_000)
    writer.write()
    writer.tail.restart(Position(4, 7))
    assert writer.tail.after(Position(1, 0), 9, 9_999).verdict == GONE
    writer.tail.append(Entry(Position(4, 8), Position(4, 7), 0, b""))
    assert writer.follows(Position(4, 7)) == [Position(4, 8)]
    with pytest.raises(AssertionError):
        writer.tail.append(Entry(Position(4, 10), Position(4, 9), 0, b""))


@given(
    st.lists(st.tuples(st.integers(0, 600), st.booleans()), min_size=1, max_size=80),
    st.integers(1, 3_000),
)
def test_the_tail_contains_the_latest_entries(sizes: list[tuple[int, bool]], limit: int) -> None:
    writer = Writer(limit)
    weights: list[int] = []
    for size, govern in sizes:
        writer.write(size, govern)
        weights.append(ENTRY_HEFT + size + 5)
        held = len(writer.tail)
        assert writer.tail.weight == sum(weights[-held:])
        assert held == 1 or writer.tail.weight <= limit
        assert held == len(weights) or sum(weights[-held - 1 :]) > limit
        assert writer.follows(writer.tail.earliest) == writer.positions[-held:]
        for at, position in enumerate(writer.positions):
            if position >= writer.tail.earliest:
                assert writer.follows(position) == writer.positions[at + 1 :]
            else:
                assert writer.tail.after(position, 9, 9).verdict == GONE
