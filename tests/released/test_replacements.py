"""Run facts in format 2 and schedules in format 3 keep their meaning."""

from __future__ import annotations

import pickle

import pytest

from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released import groups
from tests.released.replacements import FILE

pytestmark = pytest.mark.skipif(PYTHON != "3.11", reason="the code was compiled by Python 3.11")


@pytest.fixture
def jobs(paxos_island):
    return groups.adopt(paxos_island, "jobs", pickle.loads(FILE.read_bytes()))


def test_a_stored_cancellation_prevents_a_join(jobs):
    assert jobs.run("a", "r").status().state == "waiting"
    assert jobs["a"].work.options(if_open="join").start().id != "r"


def test_a_stored_replacement_reports_the_missed_times(paxos_island, jobs, caplog):
    paxos_island.kill_hosts()
    paxos_island.advance(0)
    assert "from 2027-01-04 02:00 to 2027-01-05 02:00 UTC because it was replaced" in caplog.text
