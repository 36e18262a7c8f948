"""A class that needs a GPU gets no more default hosts than the cluster can place."""

import subprocess
import sys

import pytest

from paxos_ray.coordinator.maintenance.host_placement import host_needs
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Settings
from tests.support.lean_ray import ROOT

PROGRAM = """
import ray, paxos_ray
from tests.support.lean_node import lean_init

def model(release):
    class Model:
        def devices(self):
            return len(ray.get_gpu_ids()), release
    return Model

def hosts(name, cls, **options):
    group = island.actors(name, cls, progress=False, **options)
    print("hosts", group.status().wanted_hosts, *group[0].devices())

with lean_init():
    ray.init("local", num_cpus=4, num_gpus=2, resources={"slot": 1}, include_dashboard=False)
island = paxos_ray.launch("models", 1, progress=False)
hosts("first", model(1))
hosts("first", model(1), ray_options={"num_gpus": 1, "resources": {"slot": 1}})
hosts("second", ray.remote(num_gpus=1)(model(1)))
hosts("second", ray.remote(num_gpus=1)(model(2)))
island.shutdown()
"""


def node(id, gpus, free, **fields):
    return Node(id, "", "", 4, resources={"CPU": 4, "GPU": gpus}, free={"GPU": free}, **fields)


@pytest.mark.parametrize(
    ("options", "in_all", "free"),
    [
        ({"num_gpus": 1}, 3, 1),
        ({"num_gpus": 2}, 1, 0),
        ({"num_gpus": 0.1}, 30, 13),
        ({"num_gpus": 1, "num_cpus": 3}, 2, 0),
        ({"num_gpus": 1, "label_selector": {"rack": "a"}}, 1, 0),
    ],
)
def test_places_are_counted_on_each_node(options, in_all, free):
    nodes = [node("a", 1, 0.3, labels={"rack": "a"}), node("b", 2, 1)]
    nodes.append(node("c", 8, 8, draining=True))
    needs = host_needs(options, Settings())
    assert (needs.places(nodes, only_free=False), needs.places(nodes, True)) == (in_all, free)


def test_an_island_without_ray_ignores_the_gpus(island):
    class Model:
        def run(self):
            pass

    models = island.actors("models", Model, ray_options={"num_gpus": 1})
    assert models.status().wanted_hosts == 2


@pytest.mark.slow
@pytest.mark.ray
def test_groups_on_ray_get_the_hosts_that_fit():
    command = [sys.executable, "-c", PROGRAM]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=400)
    assert ran.returncode == 0, ran.stderr
    printed = [line for line in ran.stdout.splitlines() if line.startswith("hosts")]
    assert printed == ["hosts 2 0 1", "hosts 1 1 1", "hosts 1 1 1", "hosts 1 1 2"]
