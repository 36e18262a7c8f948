"""Nothing stores an ObjectRef, whose value would be pinned by its owner and then lost with it."""

from datetime import timedelta

import pytest
import ray

import paxos_ray
from paxos_ray import context, testing
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, pytest.mark.ray, pytest.mark.usefixtures("cluster")]


@paxos_ray.replicated
class Desk:
    def __init__(self, value=None):
        self.value = value

    def keep(self, value):
        self.value = value


class Clerk:
    def __init__(self):
        self.count = 0

    def read(self, value):
        self.count += 1

    def remind(self, value):
        context().after(timedelta(hours=1), self.read, value)

    def remind_of_reference(self):
        self.remind([ray.put(1)])

    def make(self, is_resolved):
        self.count += 1
        reference = ray.put(7)
        return [ray.get(reference) if is_resolved else reference]

    @paxos_ray.query
    def calls(self):
        return self.count

    @paxos_ray.workflow
    async def work(self, value):
        await context().receive("go")


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


def clerk(island):
    return island.actors("clerks", Clerk)["ann"]


WAYS = {
    "constructor": lambda island, value: island.deploy("desk", Desk, value),
    "object call": lambda island, value: island.deploy("desk", Desk).keep(value),
    "object message": lambda island, value: island.deploy("desk", Desk).keep.send(value),
    "large map": lambda island, value: island.large_map("frames").put("last", value),
    "call": lambda island, value: clerk(island).read(value),
    "message": lambda island, value: clerk(island).read.send(value),
    "start": lambda island, value: clerk(island).work.start(value),
    "signal": lambda island, value: clerk(island).work.start(0).signal("go", value),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_nested_reference_is_refused_and_its_value_is_accepted(island, way):
    reference = ray.put("pixels")
    with pytest.raises(paxos_ray.InvalidArguments, match=r"ObjectRef.*ray\.get"):
        WAYS[way](island, {"frame": [reference]})
    WAYS[way](island, {"frame": [ray.get(reference, timeout=SOON_S)]})


def test_a_timer_cannot_keep_a_reference(island):
    with pytest.raises(paxos_ray.InvalidArguments, match="ObjectRef"):
        clerk(island).remind_of_reference()


def test_a_method_that_returns_a_reference_is_undone(island):
    ann = clerk(island)
    with pytest.raises(paxos_ray.OperationFailed, match=r"undone.*ObjectRef"):
        ann.make(False)
    assert (ann.make(True), ann.calls()) == ([7], 1)


def test_a_ray_actor_handle_is_accepted(island):
    handle = ray.remote(num_cpus=0)(Clerk).remote()
    for way in WAYS.values():
        way(island, [handle])
    ray.kill(handle)
