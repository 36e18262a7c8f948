"""Entries as readers of the log get them."""

from typing import Any

import pytest

from paxos_ray.core.changes import found
from paxos_ray.core.government import Citizen
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidArguments, Malformed
from paxos_ray.machines.operations import encode_batch, encode_open
from paxos_ray.machines.replica.log_entries import LogEntry, LogOperation, read_entry
from paxos_ray.machines.replies import OK, Reply, encode_replies


def read_back(log: Any, body: object) -> LogEntry:
    """Apply an entry with that body, and return it as a reader gets it."""
    applied = log.append(body, stamp=40)
    entry = log.entries[-1]
    replies = encode_replies(applied.replies)
    return read_entry(entry.position, entry.stamp, entry.body, applied.fresh, replies)


def test_a_government_is_read_whole() -> None:
    government = found(Citizen(id="a", cookie=1))
    entry = read_entry(Position(1, 0), 5, government, 0, None)
    assert entry == LogEntry(Position(1, 0), 5, government=government)


def test_an_opened_session_is_named_by_its_position(log: Any) -> None:
    entry = read_back(log, encode_open(1_000))
    assert entry == LogEntry(Position(1, 1), 40, session=Position(1, 1))


def test_operations_are_read_with_their_results(log: Any, increment: Any) -> None:
    session = log.open(stamp=30)
    body = encode_batch(session, 1, 0, [increment("a", 5), increment("a", "x"), increment("b")])
    entry = read_back(log, body)
    assert (entry.session, entry.stamp_ms, entry.raw) == (session, 40, None)
    first, second, third = entry.operations
    assert first == LogOperation(1, "a", "increment", (5,), 5)
    assert (second.sequence, second.arguments, second.value) == (2, ("x",), None)
    assert isinstance(second.error, InvalidArguments)
    assert third == LogOperation(3, "b", "increment", (1,), 1)


def test_a_repeated_operation_is_read_once(log: Any, increment: Any) -> None:
    session = log.open(stamp=30)
    log.batch(session, 1, [increment("a")] * 3, stamp=40)
    again = encode_batch(session, 2, 1, [increment("a")] * 4)
    assert [operation.sequence for operation in read_back(log, again).operations] == [4, 5]
    assert read_back(log, again).operations == ()


def test_an_operation_that_is_not_applied_is_not_read(log: Any, increment: Any) -> None:
    session = log.open(stamp=30)
    gap = read_back(log, encode_batch(session, 7, 0, [increment("a")]))
    assert (gap.session, gap.operations) == (session, ())
    nobody = Position(9, 9)
    assert read_back(log, encode_batch(nobody, 1, 0, [increment("a")])).operations == ()
    assert read_back(log, encode_batch(session, 1, 0, [])).operations == ()


def test_an_unreadable_body_is_returned_as_it_is(log: Any) -> None:
    for body in (b"junk", 7):
        entry = read_back(log, body)
        assert (entry.raw, entry.session, entry.operations) == (body, None, ())


def test_replies_that_do_not_fit_the_batch_are_rejected(increment: Any) -> None:
    body = encode_batch(Position(1, 1), 1, 0, [increment("a")])
    for fresh, replies in ((2, encode_replies([Reply(OK, 1)] * 2)), (1, b"junk")):
        with pytest.raises(Malformed):
            read_entry(Position(1, 2), 0, body, fresh, replies)
