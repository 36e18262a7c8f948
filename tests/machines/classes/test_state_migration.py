"""An upgrade matches moved and renamed classes, and checks the arguments of timers."""

import pickle
import sys
from types import ModuleType
from typing import Any

import pytest

from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_pass, encode_raise
from paxos_ray.machines.user_code.by_value import Catalogue, unpack
from tests.machines.classes.upgrades import agree, move, upgrade, wake
from tests.machines.programs import program
from tests.machines.shop import Shop

STATE = """
import enum
class State(enum.Enum):
    OPEN = 1
    PAID = 2
"""

ORDERS = """
@paxos_ray.replicated
class Orders:
    def __init__(self):
        self.counts = {State.OPEN: 0}
    def add(self, state=None):
        self.counts[state or State.OPEN] += 1
        return self.counts[State.OPEN]
    def version(self):
        return 1
"""

COUNTS = """
@paxos_ray.replicated
class Orders:
    def __init__(self):
        self.counts = {}
    def add(self, state):
        self.counts[state] = self.counts.get(state, 0) + 1
        return self.counts[state]
    def version(self):
        return 1
"""
"""A class that does not refer to `State`."""


def edited(source: str, version: int = 2) -> str:
    return source.replace("return 1\n", f"return {version}\n")


@pytest.fixture(autouse=True)
def _modules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put back the modules that programs replace."""
    for name in ("__main__", "orders", "shop", "shop.orders", "purchases", "states", "users"):
        monkeypatch.setitem(sys.modules, name, ModuleType(name))


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    return Shop(log)


@pytest.fixture
def below(log: Any) -> Shop:
    """A shop at the feature level of release 0.3, whose logs must replay as before."""
    log.append(encode_raise(Feature.FIELDS_BY_NAME - 1, ()))
    return Shop(log)


@pytest.mark.parametrize("source", [ORDERS, COUNTS], ids=["referred to", "only in calls"])
@pytest.mark.parametrize("module", ["shop.orders", "purchases", "__main__"])
def test_classes_follow_their_module(shop: Shop, source: str, module: str) -> None:
    """Programs with the old names keep working, even after more upgrades."""
    old = program(STATE + source, "orders")
    shop.deploy(old.Orders)
    count = shop.call("add", old.State.OPEN)
    for version, name in enumerate((module, module, "orders"), 2):
        new = program(STATE + edited(source, version), name)
        assert upgrade(shop, new.Orders) is True
        shop.log.replica = shop.twin()
        for caller in (new, old):
            count += 1
            assert shop.call("add", caller.State.OPEN) == count
        agree(shop)


def test_below_the_feature_level_a_moved_class_is_another_one(below: Shop) -> None:
    below.deploy(program(STATE + ORDERS, "orders").Orders)
    assert upgrade(below, program(STATE + ORDERS, "shop.orders").Orders) is False
    upgrade(below, program(STATE + edited(ORDERS), "shop.orders").Orders)
    with pytest.raises(KeyError):
        below.call("add")


def test_a_move_of_unchanged_code_does_not_migrate(shop: Shop) -> None:
    def compared(cls: type) -> Any:
        return shop.replica.query("", "compare", ("x", *pack_for_deployment(cls)))

    old = program(STATE + ORDERS, "orders")
    shop.deploy(old.Orders)
    assert compared(old.Orders) == "same"
    new = program(STATE + ORDERS, "shop.orders")
    assert compared(new.Orders) == "moved"
    assert upgrade(shop, new.Orders, lambda orders: orders.counts.clear()) is True
    assert upgrade(shop, new.Orders) is False
    assert [compared(each.Orders) for each in (old, new)] == ["same", "same"]
    assert [shop.call("add", each.State.OPEN) for each in (old, new)] == [1, 2]


def test_a_class_moves_while_the_object_waits_for_another_python(shop: Shop) -> None:
    shop.deploy(program(STATE + ORDERS, "orders").Orders)
    move(shop)
    program(STATE, "states")
    wake(shop, program("from states import State" + ORDERS, "orders").Orders)
    assert shop.call("add") == 1


def test_a_renamed_class_is_rejected_unless_it_keeps_its_old_name_too(shop: Shop) -> None:
    old = program(STATE + ORDERS, "orders")
    shop.deploy(old.Orders)
    renamed = (STATE + ORDERS).replace("State", "Status")
    with pytest.raises(InvalidClass, match=r"instances of orders\.State.*`State = NewName`"):
        upgrade(shop, program(renamed, "orders").Orders)
    assert shop.call("add") == 1
    upgrade(shop, program(renamed + "State = Status", "orders").Orders)
    assert shop.call("add") == 2
    upgrade(shop, program(edited(renamed), "orders").Orders)
    assert shop.call("add", old.State.OPEN) == 3


def test_migrate_replaces_instances_of_a_class_that_is_gone(shop: Shop) -> None:
    shop.deploy(program(STATE + ORDERS, "orders").Orders)
    source = (STATE + ORDERS).replace("State", "Status")
    source += "def migrate(orders):\n"
    source += "    orders.counts = {Status[key.name]: n for key, n in orders.counts.items()}"
    new = program(source, "orders")
    upgrade(shop, new.Orders, new.migrate)
    assert shop.call("add") == 1


def test_a_namesake_is_not_taken_for_a_class_that_came_with_a_call(shop: Shop) -> None:
    users = program(STATE, "users")
    shop.deploy(program(COUNTS, "orders").Orders)
    shop.call("add", users.State.OPEN)
    upgrade(shop, program(edited(COUNTS), "orders").Orders)
    with pytest.raises(InvalidClass, match=r"users\.State.*import it in the module orders"):
        upgrade(shop, program(STATE + COUNTS, "orders").Orders)
    new = program("from users import State as UserState" + STATE + COUNTS, "orders")
    upgrade(shop, new.Orders)
    assert [shop.call("add", each.State.OPEN) for each in (users, new)] == [2, 1]


def test_two_classes_do_not_become_one(shop: Shop) -> None:
    program(STATE, "users")
    both = "from users import State as Other" + STATE + ORDERS.replace("0}", "0, Other.OPEN: 0}")
    shop.deploy(program(both, "orders").Orders)
    with pytest.raises(InvalidClass, match=r"both orders\.State and users\.State would become"):
        upgrade(shop, program(STATE + ORDERS, "purchases").Orders)


def test_stored_former_names_are_read() -> None:
    """As feature level 8 writes them into the pickle of a state."""
    stored = (
        b"cpaxos_ray.machines.travel\nadd_former_names\n(((Vorders\nVState\ntcbuiltins\nint\ndtR."
    )
    catalogue = Catalogue({})
    unpack(stored, catalogue)
    assert catalogue.get(("orders", "State")) is int
    assert pickle.loads(stored) is None


TIMED = """
@paxos_ray.replicated
class Orders:
    def place(self, order):
        paxos_ray.context().after(100, self.expire, order, "unpaid", name=order)
    def expire(self, {}):
        self.expired = order
    def read(self):
        return self.expired
"""


@pytest.mark.parametrize("python", ["same", "other"])
@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ("order, why, when", "missing a required argument: 'when'"),
        ("order", "too many positional arguments"),
        ("order, *, why", "too many positional arguments"),
        ("why, order", "the parameter 'order' has moved"),
        ("order, when=0, why=''", "the parameter 'why' has moved"),
    ],
)
def test_a_method_must_take_the_arguments_of_its_timers(
    shop: Shop, python: str, parameters: str, message: str
) -> None:
    shop.deploy(program(TIMED.format("order, why")).Orders)
    shop.call("place", "rope")
    if python == "other":
        move(shop)
    with pytest.raises(InvalidClass, match=rf"Orders\.expire .* timer 'rope' of 'x': {message}"):
        wake(shop, program(TIMED.format(parameters)).Orders)
    wake(shop, program(TIMED.format("order, reason, when=0")).Orders)
    shop.log.append(encode_pass(), stamp=100)
    assert shop.call("read") == "rope"
    assert wake(shop, program(TIMED.format(parameters)).Orders) is True, "no timer waits"


def test_below_the_feature_level_the_arguments_of_timers_are_not_checked(below: Shop) -> None:
    below.deploy(program(TIMED.format("order, why")).Orders)
    below.call("place", "rope")
    assert upgrade(below, program(TIMED.format("order")).Orders) is True
