"""Objects share their class where they cannot tell, and otherwise have a copy each."""

import gc
import pickle
import tracemalloc
import weakref
from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.errors import ConstantChanged
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code.by_value import pack
from tests.machines.classes.constant_users import Begins, Careless, UsesOdd
from tests.machines.conftest import ScriptedLog
from tests.machines.programs import program
from tests.machines.shop import Shop, Stray
from tests.machines.users import Diary, Inventory, OutOfStock, Reminders

SOURCE = """
import collections, dataclasses, datetime, decimal, enum, functools, itertools, logging, re, typing
import paxos_ray

{constant}

@paxos_ray.replicated
class Cart:
    def __init__(self):
        self.items = {{}}

    def add(self, article):
        self.items[article] = self.items.get(article, 0) + 1
        return len(self.items)

    def use(self):
        return {use}
"""


def cart(constant: str = "", use: str = "None") -> type:
    """A class whose method `use` returns the expression `use`."""
    cls: type = program(SOURCE.format(constant=constant, use=use)).Cart
    return cls


def shop_at(level: int) -> Shop:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(level, ()))
    return shop


@pytest.fixture
def shop() -> Shop:
    return shop_at(LEVEL)


def deploy_all(shop: Shop, cls: type, names: Any = "xy") -> None:
    code, arguments = pack_for_deployment(cls), pack(((), {}))
    replies = shop.send(*(("", "deploy", (name, *code, arguments)) for name in names))
    assert all(map(value_of, replies))


def shares(replica: Replica) -> bool:
    return replica.deployed("x").code.cls is replica.deployed("y").code.cls


@pytest.mark.parametrize(
    ("constant", "use"),
    [
        ("", "None"),
        ("PRICES = {'rope': [3, 4]}", "PRICES['rope'][0]"),
        ("A = re.compile('a'), decimal.Decimal(1), datetime.timedelta(1), object()", "len(A)"),
        ("import pydantic\nclass A(pydantic.BaseModel):\n    n: int = 1", "A().n"),
        ("import attrs\n@attrs.define\nclass A:\n    n: int = 1", "A().n"),
        ("log = logging.getLogger('cart')", "log.debug('used')"),
        ("class Size(enum.Enum):\n    S = 1", "Size.S.name"),
        ("class Line(typing.NamedTuple):\n    n: int = 0", "Line().n"),
        (
            "@dataclasses.dataclass\nclass A:\n"
            "    n: list = dataclasses.field(default_factory=list)",
            "A().n",
        ),
        ("@dataclasses.dataclass(frozen=True)\nclass A:\n    n: int\nONE = A(1)", "ONE.n"),
    ],
)
def test_usual_classes_are_shared(shop: Shop, constant: str, use: str) -> None:
    deploy_all(shop, cart(constant, use))
    assert [shop.call("add", article, name=name) for name, article in ("xa", "xb", "yc")] == [
        1,
        2,
        1,
    ]
    assert shop.call("use") == shop.call("use", name="y")
    assert shares(shop.replica)
    assert shares(shop.twin())


@pytest.mark.parametrize(
    ("constant", "use"),
    [
        ("NUMBERS = iter(range(9))", "next(NUMBERS)"),
        ("NUMBERS = [3, 2, 1]\npop = NUMBERS.pop\ndel NUMBERS", "pop()"),
        ("pop = functools.partial(list.pop, [3, 2, 1])", "pop()"),
        ("TABLE = [0] * 50_000\ndef up():\n    TABLE[0] += 1\n    return TABLE[0]", "up()"),
        ("@functools.cache\ndef seen():\n    return []", "seen().append(1) or len(seen())"),
        ("class A:\n    __seen__ = []", "A.__seen__.append(1) or len(A.__seen__)"),
        ("class A(enum.Enum):\n    ONE = []", "A.ONE.value.append(1) or len(A.ONE.value)"),
        ("import random\nclass Dice(random.Random): ...\nDICE = Dice(1)", "DICE.random()"),
        ("def up():\n    up.n = getattr(up, 'n', 0) + 1\n    return up.n", "up()"),
        ("", "setattr(Cart, 'n', getattr(Cart, 'n', 0) + 1) or Cart.n"),
        ("", "globals().update(n=globals().get('n', 0) + 1) or globals()['n']"),
        (
            "def up(_, it):\n    cls = type(it)\n"
            "    cls.n = getattr(cls, 'n', 0) + 1\n    return cls.n",
            "up(0, self)",
        ),
    ],
)
def test_a_change_that_the_guard_misses_reaches_no_other_object(
    shop: Shop, constant: str, use: str
) -> None:
    deploy_all(shop, cart(constant, use))
    first = shop.call("use")
    assert shop.call("use") != first
    assert shop.call("use", name="y") == first
    assert not shares(shop.twin())


@pytest.mark.parametrize(
    ("constant", "use"),
    [
        ("IDS = itertools.count()", "str(IDS)"),
        ("SEEN = []\nclass A:\n    def __setstate__(self, _):\n        SEEN.append(1)", "bool(A)"),
    ],
)
def test_constants_that_cannot_always_be_restored_are_not_shared(
    shop: Shop, constant: str, use: str
) -> None:
    deploy_all(shop, cart(constant, use))
    assert not shares(shop.replica)


@pytest.mark.may_log("the constants of UsesOdd will not be noticed")
def test_a_class_that_cannot_be_inspected_is_not_shared(shop: Shop) -> None:
    deploy_all(shop, UsesOdd)
    assert not shares(shop.replica)


def test_below_level_2_each_object_has_its_own_constants() -> None:
    shop = Shop(ScriptedLog())
    deploy_all(shop, Careless)
    assert [shop.call("note", name=name) for name in "xxy"] == [1, 2, 1]
    assert not shares(shop.twin())
    shop.log.append(encode_raise(2, ()))
    deploy_all(shop, Careless, "z")
    assert shop.call("add") == 3
    assert not shop.replica.deployed("y").snapshot()["guarded"]
    assert not shop.twin().deployed("y").snapshot()["guarded"]


@pytest.mark.parametrize("small_bytes", [1 << 16, 0])
def test_a_shared_constant_in_two_states_becomes_a_copy_in_each(
    shop: Shop, small_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "SMALL_BYTES", small_bytes)
    monkeypatch.setattr(checkpoints.Checkpoints, "stale", False)  # so that journals are repeated
    deploy_all(shop, Begins)
    assert shares(shop.replica)
    for n in (1, 2):
        assert shop.call("add", n) == [n]
        assert shop.call("add", -n, name="y") == [-n]
        shop.twin()
        for name in "xy":
            shop.call("again", name=name)
    assert shop.log.replay(Replica()).digest() == shop.replica.digest()


def test_a_changed_constant_is_restored_before_another_object_runs(shop: Shop) -> None:
    deploy_all(shop, cart("SEEN = []", "SEEN.append(1) if self.items else len(SEEN)"))
    assert shares(shop.replica)
    shop.call("add", "rope")
    with pytest.raises(ConstantChanged):
        shop.call("use")
    assert shop.call("use", name="y") == 0


def test_undoing_a_call_leaves_other_objects_alone(shop: Shop) -> None:
    deploy_all(shop, Inventory)
    assert shares(shop.replica)
    assert [shop.call("add", "a", n, name=name) for name, n in (("x", 1), ("y", 5))] == [1, 5]
    with pytest.raises(OutOfStock):
        shop.call("reserve", "a", 2)
    assert [shop.ask("left", "a", name=name) for name in "xy"] == [1, 5]


def test_a_class_that_arrives_belongs_to_one_object(shop: Shop) -> None:
    deploy_all(shop, Inventory)
    shop.call("put", Stray("a"))
    key = Stray.__module__, "Stray"
    for replica in (shop.replica, shop.twin()):
        assert replica.deployed("x").catalogue.get(key) is not None
        assert replica.deployed("y").catalogue.get(key) is None


def test_an_upgrade_changes_one_object_and_upgraded_objects_share_again(shop: Shop) -> None:
    deploy_all(shop, cart(use="1"))
    old, successor = shop.replica.deployed("x").code.fingerprint, successor_of(cart(use="2"))
    for name, results in (("x", [2, 1]), ("y", [2, 2])):
        assert value_of(shop.send(("", "upgrade", (name, old, *successor)))[0]) is True
        assert [shop.call("use", name=name) for name in "xy"] == results
    assert shares(shop.replica)


def test_a_migration_that_changes_the_class_reaches_no_other_object(shop: Shop) -> None:
    def migrate(instance: Any) -> None:
        type(instance).rate += 1

    deploy_all(shop, cart())
    old, new = shop.replica.deployed("x").code.fingerprint, cart(use="self.rate")
    new.rate = 1
    successor = successor_of(new, migrate)
    shop.send(*(("", "upgrade", (name, old, *successor)) for name in "xy"))
    assert [shop.call("use", name=name) for name in "xy"] == [2, 2]


def test_the_fingerprint_does_not_choose_the_class(shop: Shop) -> None:
    for name, cls in (("x", Diary), ("y", Reminders)):
        shop.send(("", "deploy", (name, "same", pack_for_deployment(cls)[1], pack(((), {})))))
    assert [shop.replica.deployed(name).code.name for name in "xy"] == ["Diary", "Reminders"]


def test_replicas_share_nothing(shop: Shop) -> None:
    deploy_all(shop, Inventory)
    replicas = shop.replica, shop.twin(), shop.log.replay(Replica())
    assert len({replica.deployed("x").code.cls for replica in replicas}) == 3


@pytest.mark.slow
def test_a_class_is_freed_with_its_last_object(shop: Shop) -> None:
    deploy_all(shop, Inventory)
    code = weakref.ref(shop.replica.deployed("x").code)
    for name, alive in (("x", True), ("y", False)):
        shop.send(("", "retire", (name,)))
        gc.collect()
        assert (code() is not None) is alive


def allocated(create: Callable[[], Replica]) -> int:
    """The bytes that a new replica takes."""
    tracemalloc.start()
    try:
        replica = create()
        gc.collect()
        assert replica.objects()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_a_small_object_takes_less_than_3_kb(shop: Shop) -> None:
    names = [f"cart {number}" for number in range(300)]
    deploy_all(shop, cart(), names)
    shop.send(*((name, "add", (pack((("rope",), {})),)) for name in names))
    shop.send()  # acknowledges the replies
    snapshot = pickle.dumps(shop.replica.snapshot())

    def restore() -> Replica:
        replica = Replica()
        replica.restore(pickle.loads(snapshot))
        return replica

    assert allocated(lambda: shop.log.replay(Replica())) < 3_000 * len(names)
    assert allocated(restore) < 3_000 * len(names)
