"""On which nodes the citizens of a stored island start again."""

from unittest.mock import Mock

import pytest

from paxos_ray.coordinator.membership import stored_files
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.storage.inventory import NodeDirectory, StoredCitizen
from paxos_ray.wire.reports import Node


@pytest.mark.parametrize(("cpus", "draining"), [(0, False), (1, False), (8, True)])
def test_a_shared_file_goes_to_a_node_that_can_hold_its_citizen(monkeypatch, cpus, draining):
    unfit, worker = Node("unfit", "", "", cpus, draining), Node("worker", "", "", 8)
    *shared, local = (StoredCitizen(path, 1) for path in "abc")
    directories = {
        unfit: NodeDirectory("", "", (*shared, local)),
        worker: NodeDirectory("", "", tuple(shared)),
    }
    monkeypatch.setattr(stored_files, "living_nodes", lambda: [unfit, worker])
    monkeypatch.setattr(stored_files, "run_on_node", Mock())
    monkeypatch.setattr(stored_files, "_gather", lambda *_: directories)
    _, files = stored_files.list_files("islands", Needs(2))
    assert [file.node for file in files] == ["worker", "worker", "unfit"]
