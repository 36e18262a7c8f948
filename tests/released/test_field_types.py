"""A stored deployment's field types and list of guarded code keep their meaning."""

import pickle

import pytest

from paxos_ray import ConstantChanged, MigrationFailed
from tests.released import groups
from tests.released.field_types import FILE


def test_stored_field_types_and_guarded_code_are_used(paxos_island):
    orders = groups.adopt(paxos_island, "orders", pickle.loads(FILE.read_bytes()))
    paxos_island.kill_hosts()
    with pytest.raises(MigrationFailed, match=r"Order.labels has changed"):
        orders["old"].label([])
    with pytest.raises(ConstantChanged, match=r"Order.seen"):
        orders["new"].see()
