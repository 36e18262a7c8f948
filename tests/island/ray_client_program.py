"""Uses an island over Ray Client: see `test_ray_client`. Arguments: address, name, directory."""

import os
import sys
from importlib import import_module
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import Island
from paxos_ray.island.recovery import marker
from paxos_ray.transport.ray_internals import function_runner

LIMIT_S = 90.0

TILL = """
import ray

class Receipt:
    pass

@ray.remote(num_cpus=0)
def print_receipt():
    return Receipt()

class Till:
    def sell(self):
        return ray.get(print_receipt.remote())
"""


def use_handles(island: Island) -> None:
    @ray.remote(num_cpus=0)
    def sell(counter: paxos_ray.Counter) -> int:
        return counter.increment(1)

    class Clerk:
        def greet(self) -> str:
            return "hello"

    sold, stock, images = island.counter("sold"), island.map("stock"), island.large_map("images")
    assert sold.increment(ray.put(4)) == 4
    assert ray.get(sell.remote(sold)) == 5
    with stock.watch("rope", timeout_s=LIMIT_S) as changes:
        stock.put("rope", 7)
        assert next(changes).key == "rope"
    image = os.urandom(2 << 20)
    images.put("rope", image)
    assert images.get("rope") == image
    with pytest.raises(paxos_ray.InvalidArguments, match="Ray Client"):
        images.put("sail", [ray.put(1)])
    assert ray.get(island.singleton("clerk", Clerk).greet.remote()) == "hello"
    assert island.actors("clerks", Clerk, hosts=1)["ann"].greet(timeout_s=LIMIT_S) == "hello"


def deploy_from_source(island: Island, folder: Path) -> None:
    folder.mkdir()
    (folder / "till.py").write_text(TILL)
    sys.path.append(str(folder))
    till = import_module("till")
    tills = island.actors("tills", till.Till, source=True, hosts=1)
    assert type(tills["a"].sell(timeout_s=LIMIT_S)) is till.Receipt


def run_in_coordinator(island: Island) -> None:
    """A renewal asks for the coordinator's release in this way."""
    run = function_runner(island._client.coordinator.actor)
    assert run is not None and ray.get(run(lambda _: "ran"), timeout=LIMIT_S) == "ran"


def main(address: str, name: str, directory: str) -> None:
    storage, backup = Path(directory, "islands"), Path(directory, "backup")
    with ray.init(address, log_to_driver=False):
        with marker(name), pytest.raises(paxos_ray.RecoveryRefused), marker(name):
            pass  # only one process at a time starts, restores or erases an island
        # Without lines, as for a client that cannot reach the nodes.
        island = paxos_ray.launch(f"{name}-a", 1, storage=storage, lines=False, session_ms=600_000)
        run_in_coordinator(island)
        use_handles(island)
        deploy_from_source(island, Path(directory, "project"))
        island.scale(2)
        assert len(island.status().citizens) == 2
        island.backup(backup)
        island.lock("till").acquire()
    with pytest.raises(paxos_ray.RayNotInitialised):
        island.counter("sold").value()

    with ray.init(address, log_to_driver=False):
        island = paxos_ray.attach(island.name)
        assert island.lock("till").holder() is None, "its session has ended with the connection"
        run_in_coordinator(island)
        island.shutdown()
        assert paxos_ray.erase(island.name, storage).files
        restored = paxos_ray.restore(f"{name}-b", backup, 1)
        assert restored.counter("sold").value() == 5
        assert restored.large_map("images").contains("rope")
        assert list(restored.actors("clerks")) == ["ann"]
        restored.shutdown()

    connection = ray.init(address, allow_multiple=True, log_to_driver=False)
    with connection, pytest.raises(paxos_ray.RayNotInitialised, match="allow_multiple"):
        paxos_ray.launch(name)


if __name__ == "__main__":
    main(*sys.argv[1:])
