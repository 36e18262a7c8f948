"""Callees with large results, which show how long the idempotency keys of steps are kept."""

from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray.machines.replica import idempotency

TWO_DAYS = timedelta(days=2)
LARGE = 100_000

SHOP = "context().island.actors('shops')['s']"


@paxos_ray.replicated
class ReplicatedShop:
    def __init__(self):
        self.calls = 0

    def stock(self, size):
        self.calls += 1
        return bytes(size)

    @paxos_ray.query
    def count(self):
        return self.calls


class Shop:
    def __init__(self):
        self.calls = 0

    def stock(self, size):
        self.calls += 1
        return bytes(size)

    @paxos_ray.query
    def count(self):
        return self.calls

    @paxos_ray.workflow
    async def pay(self):
        self.calls += 1
        return self.calls


@pytest.fixture
def shops(island):
    return island.actors("shops", Shop, hosts=1)


@pytest.fixture
def has_room(island, monkeypatch):
    """One large result fills the room for keys."""
    monkeypatch.setattr(idempotency, "CAPACITY_BYTES", LARGE)

    def has_room():
        increment = island.counter("probes").increment
        try:
            increment.options(idempotency_key=str(island.counter("probes").value()))()
        except paxos_ray.TooManyKeys:
            return False
        return True

    return has_room
