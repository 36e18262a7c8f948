"""A `waits=False` query that finds its actor idle runs on it until another turn arrives."""

import sys
import uuid

import pytest

from paxos_ray import DurableList, QueryWrites, TurnCancelled, query, transient
from paxos_ray.durable.host import queries
from paxos_ray.durable.runtime.large_replies import ReplyValues
from tests.durable import outside
from tests.support.soon import SOON_S, until


def world():
    return sys.modules["tests.durable.outside"]


class Report:
    def __init__(self):
        self.rows = []
        self.items = DurableList([0])

    @transient
    def connection(self):
        world().notes.append("connected")

    def add(self, row):
        self.rows.append(row)
        self.items[0] = row
        return self.rows

    @query(waits=False)
    def read(self, name="rows", is_slow=True, writes=False):
        if is_slow:
            world().hold("query")
        if writes:
            self.rows.append("query")
        return list(getattr(self, name) or ())


@pytest.fixture
def reports(island):
    reports = island.actors("reports", Report, hosts=1)
    reports[1].add(1)
    return reports


def begin(report, *args, **kwargs):
    reading = report.read.remote(*args, **kwargs)
    outside.wait("query")
    return reading


@pytest.mark.parametrize("is_message", [False, True])
def test_a_write_passes_the_query(reports, is_message):
    reading = begin(reports[1])
    if is_message:
        reports[1].add.send(2)
        until(lambda: reports[1].read(is_slow=False) == [1, 2])
    else:
        assert reports[1].add(2, timeout_s=SOON_S) == [1, 2]
    outside.release("query")
    assert reading.result(SOON_S) == [1]
    assert reports[1].add(3) == [1, 2, 3]


def test_a_write_that_was_queued_before_the_query_began_passes_it(island, reports):
    island.kill_hosts()
    reading, adding = reports[1].read.remote(), reports[1].add.remote(2)
    assert adding.result(SOON_S) == [1, 2]
    outside.release("query")
    assert reading.result(SOON_S) == [1]


def test_a_quick_query_causes_no_reload(reports, monkeypatch):
    monkeypatch.setattr(queries, "QUICK_QUERY_S", SOON_S)
    for row in range(3):
        reading = reports[1].read.remote("connection", is_slow=False)
        reports[1].add(row)
        reading.result(SOON_S)
    assert outside.notes == ["connected"]


def test_a_passed_query_that_reads_changed_items_runs_again(island, reports):
    island.kill_hosts()
    reading = begin(reports[1], "items")
    reports[1].add(2, timeout_s=SOON_S)
    outside.release("query")
    assert reading.result(SOON_S) == [2]


def test_a_passed_query_cannot_change_the_actor(reports):
    reading = begin(reports[1], writes=True)
    reports[1].add(2, timeout_s=SOON_S)
    outside.release("query")
    with pytest.raises(QueryWrites):
        reading.result(SOON_S)
    assert reports[1].add(3) == [1, 2, 3]


def test_a_passed_query_can_be_cancelled(reports):
    reading = begin(reports[1])
    reports[1].add(2, timeout_s=SOON_S)
    assert reports.cancel(1)
    with pytest.raises(TurnCancelled):
        reading.result(SOON_S)
    assert reports[1].add(3) == [1, 2, 3]


def test_a_passed_query_does_not_store_the_actor_that_it_created(reports):
    reading = begin(reports[2])
    assert reports[2].add(1, timeout_s=SOON_S) == [1]
    outside.release("query")
    assert reading.result(SOON_S) == []
    assert reports[2].add(2) == [1, 2]


def test_a_write_stores_the_migration_that_the_query_saw(island, reports):
    def add_id(report):
        report.rows = [uuid.uuid4().hex]

    report = island.actors("reports", Report, hosts=1, migrate=add_id)[1]
    reading = begin(report)
    rows = report.add(2, timeout_s=SOON_S)
    outside.release("query")
    assert [*reading.result(SOON_S), 2] == rows


def test_a_passed_query_that_created_its_actor_returns_a_large_result(island, monkeypatch):
    class Blob:
        def touch(self):
            pass

        @query(waits=False)
        def read(self):
            return bytes(5 << 20)

    lend = ReplyValues.lend

    def lend_slowly(self, turn, reply):
        placeholder = lend(self, turn, reply)
        outside.hold("query")
        return placeholder

    monkeypatch.setattr(ReplyValues, "lend", lend_slowly)
    blob = island.actors("blobs", Blob)[1]
    reading = begin(blob)
    blob.touch(timeout_s=SOON_S)
    outside.release("query")
    assert len(reading.result(SOON_S)) == 5 << 20
