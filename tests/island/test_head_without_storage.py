"""A node that cannot hold a citizen, like a head without CPUs, does not need the directory."""

from pathlib import Path
from typing import Any

import pytest

from paxos_ray import StorageError, erase, launch, restore, stored_islands
from paxos_ray.coordinator.membership import nodes, stored_files
from paxos_ray.wire.reports import Node

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk"),
]

HEAD = Node("0" * 56, "head", "", cpus=0.0)


@pytest.fixture
def storage(cluster: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that `HEAD` does not have and cannot create. The tasks of that node run on the
    real one, with a path below /proc in its place."""
    (real,) = nodes.living_nodes()
    on_node, root = stored_files.run_on_node, str(tmp_path / "islands")

    def on_head(argument: Any) -> Any:
        if isinstance(argument, list):
            return [on_head(each) for each in argument]
        return argument.replace(root, "/proc/islands") if isinstance(argument, str) else argument

    def on_either(node: str, function: Any, *arguments: Any) -> Any:
        given = map(on_head, arguments) if node == HEAD.id else arguments
        return on_node(real.id, function, *given)

    for module in (nodes, stored_files):
        monkeypatch.setattr(module, "living_nodes", lambda: [HEAD, real])
    monkeypatch.setattr(stored_files, "run_on_node", on_either)
    return Path(root)


def test_islands_are_launched_restored_listed_and_erased(name: str, storage: Path) -> None:
    backup = storage.with_name("backup")
    island = launch(name, 1, storage=storage)
    island.counter("sold").increment(5)
    island.backup(backup)
    island.shutdown()
    assert len(erase(name, storage).files) == 1
    restore(name, backup, 1, storage=storage).shutdown()
    assert [(each.name, each.problem) for each in stored_islands(storage)] == [(name, None)]
    assert launch(name, 1, storage=storage).counter("sold").value() == 5


def test_it_is_needed_if_citizens_reserve_no_cpus(name: str, storage: Path) -> None:
    with pytest.raises(StorageError, match=r"cannot be written: .* on the node at head"):
        launch(name, 1, storage=storage, num_cpus=0)
