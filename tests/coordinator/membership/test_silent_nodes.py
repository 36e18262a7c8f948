"""A node that does not respond may have the files of an island."""

from types import SimpleNamespace

import pytest
from ray.exceptions import GetTimeoutError, WorkerCrashedError

from paxos_ray import StorageError
from paxos_ray.coordinator.membership import stored_files
from paxos_ray.storage.inventory import NodeDirectory, StoredCitizen
from paxos_ray.wire.reports import Node

NODES = [Node("head", "10.0.0.1", "", 1), Node("silent", "10.0.0.2", "", 1)]


def list_files(monkeypatch, on_the_head, error=GetTimeoutError):
    def get(node, timeout):
        if node == "silent":
            raise error
        return NodeDirectory("ext4", "", on_the_head)

    monkeypatch.setattr(stored_files, "living_nodes", lambda: NODES)
    monkeypatch.setattr(stored_files, "run_on_node", lambda node, *_: node)
    monkeypatch.setattr(stored_files, "ray", SimpleNamespace(get=get))
    return stored_files.list_files("/data")[1]


@pytest.mark.parametrize("error", [GetTimeoutError, WorkerCrashedError])
def test_an_island_does_not_count_as_new_while_a_node_is_silent(monkeypatch, error):
    with pytest.raises(StorageError, match=r"10\.0\.0\.2: it did not list its files"):
        list_files(monkeypatch, (), error)


def test_the_files_of_other_nodes_are_found_all_the_same(monkeypatch):
    (file,) = list_files(monkeypatch, (StoredCitizen("/data/a.citizen", 1),))
    assert file.node == "head"
