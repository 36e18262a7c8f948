"""Enum members are matched by name even if their values are containers or objects."""

import pytest

from paxos_ray.durable.code import deployment
from paxos_ray.machines.user_code.applications import key_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.changed_classes import unpack_arguments
from paxos_ray.machines.user_code.layouts import layout_of

pytestmark = pytest.mark.slow

PLANS = """
import dataclasses, decimal, enum, pathlib, typing, uuid
import paxos_ray

@dataclasses.dataclass(frozen=True)
class Quota:
    seats: int

class Pair(typing.NamedTuple):
    seats: int

class ByValue(enum.Enum):
    def __reduce_ex__(self, protocol):  # as in all Pythons but the first releases of 3.11
        return type(self), (self.value,)

class Right(ByValue):
    READ = 1
    WRITE = 2
    OWN = 3

class Plan(ByValue):
    FREE = {free}
    PRO = {pro}

class Account:
    def __init__(self):
        self.plan = Plan.PRO

    def name(self):
        return self.plan.name

@paxos_ray.replicated
class SharedAccount(Account):
    pass

class Team(Account):
    def __init__(self):
        super().__init__()
        self.history = paxos_ray.DurableList()

    def renew(self):
        self.history.append(self.plan)
        return [plan.name for plan in self.history]
"""


@pytest.fixture
def release(project):
    """In each release, FREE takes the value that PRO had."""

    def release(number, value="[N]"):
        free = value.replace("N", str(number))
        pro = value.replace("N", str(number + 1))
        return project.release({"shop/orders.py": PLANS.format(free=free, pro=pro)})

    return release


def load(packed, shop, level):
    classes = shop.Plan, shop.Quota, shop.Pair, shop.Right
    return unpack_arguments(packed, Catalogue({key_of(cls): cls for cls in classes}), None, level)


@pytest.mark.parametrize(
    "value",
    [
        *("[N]", "{'seats': N}", "{N, 'a', 'b'}", "frozenset([N])", "(0, [decimal.Decimal(N)])"),
        *("Quota(N)", "Pair(N)", "[Right(N)]", "uuid.UUID(int=N)", "pathlib.PurePath('N')"),
    ],
)
def test_members_are_matched_by_name_from_level_20(release, value):
    packed = pack(release(1, value).Plan.PRO)
    shop = release(2, value)
    assert load(packed, shop, 20) is shop.Plan.PRO
    assert load(packed, shop, 19) is shop.Plan.FREE  # old logs replay as they were applied


def test_values_that_differ_only_in_their_classes_are_matched_by_value(project):
    text = PLANS.format(free="Right(1)", pro="Pair(1)")
    packed = pack(project.release({"shop/orders.py": text}).Plan.PRO)
    shop = project.release({"shop/orders.py": text.replace("    FREE", "    TRIAL = 0\n    FREE")})
    assert load(packed, shop, 20) is shop.Plan.PRO


def test_an_object_keeps_its_member(paxos_island, release):
    paxos_island.deploy("account", release(1).SharedAccount)
    assert paxos_island.upgrade("account", release(2).SharedAccount).name() == "PRO"


@pytest.mark.parametrize("source", [False, True])
def test_an_actor_and_its_collection_keep_their_members(paxos_island, release, source):
    for number in (1, 2, 3):
        teams = paxos_island.actors("teams", release(number).Team, source=source, hosts=1)
        assert teams[1].renew() == ["PRO"] * number


def test_a_pickled_deployment_from_0_15_keeps_its_member(paxos_island, release, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(deployment, "layout_of", lambda cls: layout_of(cls)._replace(members=()))
        assert paxos_island.actors("accounts", release(1).Account, hosts=1)[1].name() == "PRO"
    assert paxos_island.actors("accounts", release(2).Account)[1].name() == "PRO"
