"""A stored deployment's lists of former packages and unshared models keep their meaning."""

import pickle

import pytest

from paxos_ray import MigrationFailed
from paxos_ray.machines.actors.calls import Store
from tests.released import groups
from tests.released.module_lists import FILE
from tests.support.soon import until


def test_stored_module_lists_are_used(paxos_island):
    orders = groups.adopt(paxos_island, "orders", pickle.loads(FILE.read_bytes()))
    paxos_island.kill_hosts()
    with pytest.raises(MigrationFailed, match="no longer deployed"):
        orders["priced"].reprice()
    run = orders.run("waiting", "r")
    run.signal("go")
    until(lambda: run.status().state == "paused")
    assert orders._ask(Store.summary)["unshared_models"] == ["shop.models"]
    run.cancel(force=True)
