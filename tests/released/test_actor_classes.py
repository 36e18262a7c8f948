"""Programs of release 0.3.0 and later can use the actors that this release launches.

Ray gives a program that looks up an actor the pickled class, with a wrapper for each method. If the
program cannot load that, its calls fail. So the pickle must not name a method that is new."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from ray import cloudpickle

from paxos_ray.citizen.actor import CitizenActor
from paxos_ray.citizen.endpoints import CONCURRENCY_GROUPS
from paxos_ray.coordinator.coordinator import CoordinatorActor
from paxos_ray.transport.ray_calls import as_remote
from tests.released.installed import unpacked

pytestmark = pytest.mark.slow

WHEELS = [
    path for path in sorted(Path(__file__).parent.glob("*/*.whl")) if path.parent.name >= "0.3"
]

LOAD = """
import pickle, sys, paxos_ray
assert paxos_ray.__file__.startswith(sys.argv[1])
pickle.load(sys.stdin.buffer)
"""


@pytest.mark.parametrize(
    "actor",
    [(CitizenActor, CONCURRENCY_GROUPS), (CoordinatorActor,)],
    ids=["citizen", "coordinator"],
)
@pytest.mark.parametrize("path", WHEELS, ids=lambda path: path.parent.name)
def test_the_earlier_release_loads_the_class(actor, path: Path) -> None:
    release = unpacked(path)
    loaded = subprocess.run(
        [sys.executable, "-c", LOAD, str(release)],
        input=cloudpickle.dumps(as_remote(*actor).__ray_metadata__.modified_class),
        env={**os.environ, "PYTHONPATH": str(release)},
        cwd=release,
        capture_output=True,
    )
    assert loaded.returncode == 0, loaded.stderr.decode()
