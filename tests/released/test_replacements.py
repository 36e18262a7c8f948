"""Run facts in format 2 and schedules in format 3 keep their meaning."""

from __future__ import annotations

import pytest

from tests.released import groups
from tests.released.replacements import FILE


@pytest.fixture
def jobs(paxos_island, source_of):
    return groups.resume(paxos_island, FILE, source_of(FILE).Job)


def test_a_stored_cancellation_prevents_a_join(jobs):
    assert jobs.run("a", "r").status().state == "waiting"
    assert jobs["a"].work.options(if_open="join").start().id != "r"


def test_a_stored_replacement_reports_the_missed_times(paxos_island, jobs, caplog):
    paxos_island.advance(0)
    logged = " ".join(record.getMessage() for record in caplog.get_records("setup")) + caplog.text
    assert "from 2027-01-04 02:00 to 2027-01-05 02:00 UTC because it was replaced" in logged
