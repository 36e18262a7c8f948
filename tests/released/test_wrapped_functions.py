"""Release 0.18 left wrapped functions out of fingerprints. Its classes are still recognized."""

import pytest

from paxos_ray import AlreadyDeployed, testing
from paxos_ray.handles.objects import REGISTRY
from paxos_ray.handles.upgrade_rules import record_of
from tests.released.evaluation import evaluate, run_here

pytestmark = pytest.mark.slow

PROGRAM = """
import dataclasses, enum, functools, paxos_ray

class Size(enum.Enum):
    SMALL = LITTLE = 1

@dataclasses.dataclass(frozen=True)
class Rate:
    value: int

def release(number, size=0):
    @functools.cache
    def rate():
        return Rate(number * Size.SMALL.value)

    @paxos_ray.replicated
    class Shop:
        SIZE = size

        def __init__(self):
            self.balance = 5

        def read(self):
            return rate().value, self.balance

    return Shop

def to_cents(shop):
    shop.balance *= 100
"""

PACK = """
from paxos_ray.machines.classes.deployed_class import pack, pack_for_deployment
from paxos_ray.machines.classes.upgrade import successor_of

first = *pack_for_deployment(release(1)), pack(((), {}))
calls = first, tuple(successor_of(release(1, 1), to_cents))
"""


@pytest.fixture(scope="module")
def calls():
    return evaluate("0.18.0", PROGRAM + PACK, "calls")


@pytest.fixture
def program():
    names = run_here(PROGRAM)
    return names["release"], names["to_cents"]


@pytest.fixture
def island(calls, program):
    """An island whose object 0.18 has deployed, and then upgraded with a migration."""
    first, second = calls
    record = tuple(record_of(program[1]))
    with testing.island() as made:
        made._client.write((REGISTRY, "deploy", ("shop", *first))).result()
        upgrade = "shop", first[0], *second, record, False
        made._client.write((REGISTRY, "upgrade", upgrade)).result()
        yield made


def test_unchanged_code_is_not_an_upgrade(island, program, caplog):
    release, to_cents = program
    assert island.deploy("shop", release(1, 1)).read() == (1, 500)
    assert island.get("shop", release(1, 1)).read() == (1, 500)
    assert island.upgrade("shop", release(1, 1), lambda shop: 1 / 0).read() == (1, 500)
    assert island.upgrade("shop", release(1, 1), to_cents).read() == (1, 500)
    assert not caplog.text


def test_an_earlier_class_is_still_outdated(island, program, caplog):
    island.upgrade("shop", program[0](1))
    assert "has newer code" in caplog.text


def test_edits_are_upgrades_that_do_not_repeat_the_migration(island, program):
    release, to_cents = program
    with pytest.raises(AlreadyDeployed):
        island.deploy("shop", release(2, 1))
    for number in 2, 3:
        assert island.upgrade("shop", release(number, 1), to_cents).read() == (number, 500)
