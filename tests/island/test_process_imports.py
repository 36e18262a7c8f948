"""Imports take a third of the time in which a process of an island starts, so each kind of process
has a budget of modules. Raise one only for modules that the process really runs."""

import subprocess
import sys
from typing import NamedTuple

import pytest

# The modules without a file only stand for those of earlier releases.
PROGRAM = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(f"paxos_ray.{name}")
print(*(name for name, module in sys.modules.copy().items() if "__file__" in dir(module)))
"""

TOOLS = "agents chaos cli durable.checking http simulation testing"


class Process(NamedTuple):
    """A process starts by importing the modules `starts_with`. With all that these import, that
    must be at most `budget` of the package's modules, and none that it `spares`."""

    starts_with: str
    budget: int
    spares: str


PROCESSES = {
    "launching program": Process("island.launch", 505, "durable.host durable.runtime"),
    "citizen": Process(
        "citizen.actor citizen.citizen", 380, "client.client coordinator durable.host handles"
    ),
    # Ray imports the class of each actor that a process gets a handle to.
    "command on Ray": Process(
        "cli.commands.islands island.ray_cluster remote_clients.attach coordinator.coordinator "
        "coordinator.deputy citizen.actor",
        382,
        "citizen.citizen core.legislator durable.host.host storage.disk",
    ),
    "starter": Process("transport.starter transport.registry", 208, "citizen storage"),
    "detached step": Process(
        "hosting.step_actor durable.runtime.detached.detached transport.registry",
        550,
        "citizen coordinator durable.host.host island storage",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("process", PROCESSES.values(), ids=PROCESSES)
def test_a_process_keeps_its_budget_of_modules(process: Process) -> None:
    command = [sys.executable, "-c", PROGRAM, *process.starts_with.split()]
    imported = subprocess.check_output(command, text=True).split()
    own = {name.removeprefix("paxos_ray.") for name in imported if name.startswith("paxos_ray.")}
    assert own.issuperset(process.starts_with.split())
    tools = {tool for tool in TOOLS.split() if not process.starts_with.startswith(tool)}
    assert not own.intersection([*process.spares.split(), *tools])
    assert len(own) <= process.budget
