"""A replicated class sends only to its own island, so another island's handle is refused."""

import pytest

import paxos_ray
from paxos_ray import testing

pytestmark = pytest.mark.slow


@paxos_ray.replicated
class Relay:
    def __init__(self, counter=None):
        self.counter = counter

    def keep(self, counter):
        self.counter = counter

    @paxos_ray.query
    def name_of(self, counter):
        return counter.name


def relay_to(counter):
    @paxos_ray.replicated
    class FixedRelay:
        def forward(self):
            counter.increment.send()

    return FixedRelay


WAYS = {
    "call": lambda island, name, counter: island.deploy(name, Relay).keep({"nested": [counter]}),
    "message": lambda island, name, counter: island.deploy(name, Relay).keep.send(counter),
    "constructor": lambda island, name, counter: island.deploy(name, Relay, counter),
    "code": lambda island, name, counter: island.deploy(name, relay_to(counter)),
    "migration": lambda island, name, counter: (
        island.deploy(name, Relay),
        island.upgrade(name, relay_to(None), lambda relay: setattr(relay, "counter", counter)),
    ),
}


@pytest.mark.parametrize("way", WAYS)
def test_only_a_foreign_handle_is_refused(way):
    with testing.island("here") as here, testing.island("there") as there:
        WAYS[way](here, "local", here.another_client().counter("hits"))
        assert here.deploy("reader", Relay).name_of(there.counter("hits")) == "hits"
        with pytest.raises(paxos_ray.InvalidArguments, match="a handle of the island 'there'"):
            WAYS[way](here, way, there.counter("hits"))
