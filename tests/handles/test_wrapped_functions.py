"""An edit counts as new code even if a wrapper hides the edited function."""

import pytest

import paxos_ray
from paxos_ray import testing
from tests.machines.programs import program

SHOP = """
import enum, functools, types

class Size(enum.Enum):
    SMALL = LITTLE = 1

{wrapped}

@paxos_ray.replicated
class Shop:
    def __init__(self):
        self.balance = 5

    def read(self):
        return rate(1), self.balance

def to_cents(shop):
    shop.balance *= 100
"""

CACHED = "@functools.cache\ndef rate(_): return RATE * Size.SMALL.value"
WRAPPED = {
    "cache": CACHED,
    "nested": "@functools.lru_cache(4)\ndef inner(): return RATE\n"
    "@functools.cache\ndef rate(_): return inner()",
    "helper": "def inner(): return RATE\n@functools.cache\ndef rate(_): return inner()",
    "method": "class Rates:\n @staticmethod\n @functools.cache\n def get(): return RATE\n"
    "def rate(_): return Rates.get()",
    "proxy": "rates = types.MappingProxyType({1: RATE})\ndef rate(key): return rates[key]",
    "bound method": "rate = {1: RATE}.get",
    "closure": "def wrap(function): return lambda key: function(key)\n"
    "rate = wrap(lambda _: RATE)\nrate.__module__ = 'json'  # as if a library had wrapped it",
}


def release(rate, wrapped=CACHED):
    return program(SHOP.format(wrapped=wrapped.replace("RATE", str(rate))))


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


@pytest.mark.parametrize("wrapped", WRAPPED.values(), ids=WRAPPED)
def test_an_edit_is_an_upgrade(island, wrapped):
    island.deploy("shop", release(1, wrapped).Shop)
    same = release(1, wrapped)
    same.rate(1)
    assert island.upgrade("shop", same.Shop, lambda shop: 1 / 0).read() == (1, 5)
    edited = release(2, wrapped)
    with pytest.raises(paxos_ray.AlreadyDeployed):
        island.deploy("shop", edited.Shop)
    for _ in range(2):
        assert island.upgrade("shop", edited.Shop, edited.to_cents).read() == (2, 500)
    assert island.upgrade("shop", release(3, wrapped).Shop).read() == (3, 500)
    assert island.upgrade("shop", release(1, wrapped).Shop).read() == (3, 500)  # it is outdated


@pytest.mark.parametrize("wrapped", WRAPPED.values(), ids=WRAPPED)
def test_an_edit_is_new_code_for_actors(island, wrapped):
    for rate, version in (1, 1), (1, 1), (2, 2):
        shops = island.actors("shops", release(rate, wrapped).Shop, hosts=1)
        assert (shops["a"].read(), shops.status().version) == ((rate, 5), version)
