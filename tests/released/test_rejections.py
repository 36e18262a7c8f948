"""A stored run remembers that a retry lifted the rejection of its message."""

import pickle

import pytest

from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released import groups
from tests.released.rejections import FILE
from tests.support.soon import SOON_S


@pytest.mark.skipif(PYTHON != "3.11", reason="the group was deployed by Python 3.11")
def test_a_lifted_rejection_replays_without_the_gateway(paxos_island):
    desks = groups.adopt(paxos_island, "desks", pickle.loads(FILE.read_bytes()))
    paxos_island.kill_hosts()
    run = desks.run("ann", "r")
    run.signal("go", "sent")
    assert run.result(SOON_S) == "sent"
