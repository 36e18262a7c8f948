"""An object gets another class and keeps its state, on all replicas alike, or nothing changes."""

import pickle
import threading
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.upgrade import successor_of
from paxos_ray.machines.errors import (
    AlreadyDeployed,
    CannotSnapshot,
    InvalidArguments,
    InvalidClass,
    UnknownMethod,
    UnknownObject,
    WrongKind,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_pass, encode_raise
from paxos_ray.machines.replica.replica import Replica
from tests.machines.classes.upgrades import HOOKS, agree, upgrade
from tests.machines.programs import FIRST, SECOND, program
from tests.machines.shop import Shop


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    return Shop(log)


@pytest.fixture(params=["small", "large"])
def stall(request: pytest.FixtureRequest, shop: Shop) -> Shop:
    """A shop with an object of the first program. A large object has a journal."""
    shop.deploy(program(FIRST).Stall)
    if request.param == "large":
        shop.call("fill", 5_000)
    assert shop.call("add", "a", 2) == 2
    return shop


@pytest.mark.slow
def test_the_new_code_has_the_old_state(stall: Shop) -> None:
    assert upgrade(stall, program(SECOND).Stall) is True
    assert stall.call("add", "a", 1) == 30
    assert ("a", 30) in stall.ask("read") or len(stall.ask("read")) == 3
    assert "a" in stall.call("shut")
    with pytest.raises(UnknownMethod, match="no public method 'close', but add, fill"):
        stall.call("close")
    agree(stall)
    assert upgrade(stall, program(SECOND).Stall) is False, "it has this code already"


def test_classes_that_came_with_calls_get_the_new_code_too(stall: Shop) -> None:
    assert stall.call("place", program(FIRST).Order(1)) == 1
    new = program(SECOND)
    upgrade(stall, new.Stall)
    stall.log.replica = stall.twin()
    assert stall.call("place", new.Order(2)) == 200
    (old, _) = stall.replica.deployed("x").state().orders
    assert old.total() == 100


def test_migrate_changes_the_object(stall: Shop) -> None:
    def migrate(stall: Any) -> None:
        stall.more = len(stall.items["a"].__dict__) + 1
        paxos_ray.context().publish("migrated")

    upgrade(stall, program(SECOND).Stall, migrate)
    assert stall.call("add", "a", 1) == 50


def test_migrate_may_return_another_object(stall: Shop) -> None:
    new = program(
        SECOND + "\ndef anew(old):\n    made = Stall()\n    made.more = 7\n    return made"
    )
    upgrade(stall, new.Stall, new.anew)
    assert stall.call("add", "a", 1) == 80


def fail(stall: Any) -> None:
    paxos_ray.context().publish("never told")
    stall.items.clear()
    raise KeyError("not that way")


def hold(stall: Any) -> None:
    stall.lock = threading.Lock()


def sink(stall: Any) -> None:
    sink(stall)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("migrate", "error", "message"),
    [
        (fail, KeyError, "not that way"),
        (hold, CannotSnapshot, r"The cause is `self\.lock`"),
        (sink, RecursionError, "recursion"),
        (
            lambda _: {},
            InvalidClass,
            "must change the Stall or return another one, not return dict",
        ),
    ],
)
def test_an_upgrade_that_fails_changes_nothing(
    stall: Shop, migrate: Any, error: type[Exception], message: str
) -> None:
    before = stall.replica.digests()["x"]
    with pytest.raises(error, match=message):
        upgrade(stall, program(SECOND).Stall, migrate)
    assert stall.replica.digests()["x"] == before
    assert stall.call("add", "a", 1) == 3
    assert "a" in stall.call("close")


def test_setstate_gets_the_old_state_and_may_reject_it(stall: Shop) -> None:
    method = "    def __setstate__(self, state):\n        {}\n"
    refuses = program(SECOND + method.format("raise ValueError(sorted(state))"))
    with pytest.raises(ValueError, match="'items', 'orders'"):
        upgrade(stall, refuses.Stall)
    assert stall.call("add", "a", 1) == 3
    takes = program(SECOND + method.format("self.__dict__.update(state, more=5)"))
    upgrade(stall, takes.Stall)
    assert stall.call("add", "a", 1) == 90


def test_impossible_upgrades_are_rejected(shop: Shop) -> None:
    new = program(SECOND).Stall
    with pytest.raises(UnknownObject):
        value_of(shop.send(("", "upgrade", ("x", "", *pack_for_deployment(new), b"", ())))[0])
    shop.send(("sold", "increment", (1,)))
    with pytest.raises(WrongKind, match="'sold' is a counter, not an object of a class"):
        upgrade(shop, new, name="sold")
    shop.deploy(program(FIRST).Stall)
    for arguments in ((), ("f", b"", b""), ("f", b"", b"", (1,)), ("f", b"", b"", ((1, 2, 3),))):
        with pytest.raises(InvalidArguments):
            value_of(shop.send(("", "upgrade", ("x", "", *arguments)))[0])
    present = shop.replica.query("", "describe", ("x",))["fingerprint"]
    with pytest.raises(InvalidClass, match="cannot be read"):
        value_of(shop.send(("", "upgrade", ("x", present, "f", b"junk", b"", ())))[0])
    assert shop.call("add", "a", 1) == 1


def test_the_second_of_two_concurrent_upgrades_is_rejected_unless_it_is_the_same(
    shop: Shop,
) -> None:
    shop.deploy(program(FIRST).Stall)
    present = shop.replica.query("", "describe", ("x",))["fingerprint"]
    new = program(SECOND).Stall
    assert upgrade(shop, new, present=present) is True
    assert upgrade(shop, new, present=present) is False
    with pytest.raises(AlreadyDeployed, match="at the same time"):
        upgrade(shop, program(SECOND.replace("10 *", "50 *")).Stall, present=present)
    assert shop.call("add", "a", 1) == 10


def test_below_the_feature_level_there_are_no_upgrades(log: Any) -> None:
    log.append(encode_raise(Feature.UPGRADES - 1, ()))
    shop = Shop(log)
    shop.deploy(program(FIRST).Stall)
    with pytest.raises(UnknownMethod, match="'upgrade'"):
        upgrade(shop, program(SECOND).Stall)


def test_deploying_changed_code_says_what_changed(shop: Shop) -> None:
    shop.deploy(program(FIRST).Stall)
    with pytest.raises(
        AlreadyDeployed, match=r"add changed, close is gone, shut is new\. .*island\.upgrade\('x'"
    ):
        shop.deploy(program(SECOND).Stall)
    with pytest.raises(AlreadyDeployed, match="something that the methods of Stall use changed"):
        shop.deploy(program(FIRST.replace("return self.left", "return -self.left")).Stall)


def test_the_class_and_its_module_may_get_other_names(stall: Shop) -> None:
    """A program is `__main__`, and later a module, or the other way round."""
    moved = program(SECOND.replace("class Stall", "class Booth"), "__main__x").Booth
    with pytest.raises(AttributeError):
        upgrade(stall, moved, lambda booth: booth.items["a"].weight)
    assert stall.call("add", "a", 1) == 3
    upgrade(stall, moved)
    assert stall.call("add", "b", 1) == 10


SNAPSHOTS = """
    def snapshot(self):
        return {"items": {name: item.left for name, item in self.items.items()}}
    def join(self, state):
        self.items = {name: Item(left) for name, left in state["items"].items()}
        self.orders = []
"""


def test_a_class_gets_and_loses_its_own_snapshots(stall: Shop) -> None:
    upgrade(stall, program(SECOND + SNAPSHOTS).Stall)
    assert stall.call("add", "a", 1) == 30
    with pytest.raises(InvalidClass, match=r"what `snapshot` of the old class returned \(dict\)"):
        upgrade(stall, program(FIRST).Stall)

    source = "\ndef back(state):\n    made = Stall()\n    made.add('a', state['items']['a'])\n"
    first = program(FIRST + source + "    return made")
    upgrade(stall, first.Stall, first.back)
    assert stall.call("add", "a", 1) == 4


def test_an_object_gets_and_loses_hooks(shop: Shop) -> None:
    shop.deploy(program(FIRST).Stall)
    shop.log.open(100)
    upgrade(shop, program(FIRST + HOOKS).Stall)
    assert shop.replica.due() == 101
    shop.log.append(encode_pass(), 600)
    assert shop.call("close") == ["ended", "ticked"]
    shop.log.open(100)
    upgrade(shop, program(FIRST).Stall)
    assert shop.replica.due() is None
    agree(shop)


BASE = """
LIMIT = {}
class Base:
    def limit(self):
        return LIMIT
"""
ON_BASE = """
@paxos_ray.replicated
class {}(Base):
    pass
"""


def test_deploying_changed_code_changes_no_other_object(shop: Shop) -> None:
    """A notebook keeps a class, and changes a global variable that its methods use."""
    notebook = program(BASE.format(5) + ON_BASE.format("One"))
    shop.deploy(notebook.One, name="one")
    notebook.LIMIT = 6
    exec(ON_BASE.format("Other"), vars(notebook))
    shop.deploy(notebook.Other, name="other")
    for _ in range(2):
        assert [shop.call("limit", name=name) for name in ("one", "other")] == [5, 6]
        shop.log.replica = shop.twin()


def test_code_that_was_changed_in_place_is_sent_again(shop: Shop) -> None:
    """Notebooks do so when they reload modules."""
    notebook = program(BASE.format(5) + ON_BASE.format("One"))
    shop.deploy(notebook.One)
    notebook.Base.limit = lambda self: 7
    assert upgrade(shop, notebook.One) is True
    assert shop.call("limit") == 7


def test_a_class_that_comes_with_a_call_may_extend_one_of_the_object(shop: Shop) -> None:
    """Even if it comes from another process, with a copy of that class."""
    source = FIRST + "    def is_one(self, item):\n        return isinstance(item, Item)\n"
    shop.deploy(program(source).Stall)
    other = program(source + "\nclass Special(Item):\n    pass\n")
    assert shop.call("is_one", other.Special(1)) is True
    assert shop.call("is_one", other.Order(1)) is False
    assert shop.call("add", "a", 1) == 1


def test_large_values_that_other_classes_use_are_not_sent(shop: Shop) -> None:
    notebook = program(FIRST + "\nclass Plot:\n    def show(self):\n        return DATA\n")
    notebook.DATA = bytes(2 << 20)
    assert [name for _, name, _ in successor_of(notebook.Stall).others] == ["Order"]


@pytest.mark.parametrize("how", ["returned", "failed", "asked"])
def test_all_replicas_use_the_same_code_of_a_class_that_came_with_a_call(
    shop: Shop, how: str
) -> None:
    """Whether they were there when an earlier program sent it, or have loaded a snapshot since."""
    shop.deploy(program(FIRST + "    @paxos_ray.query\n    def ask(self, order): pass").Stall)
    old = program(FIRST).Order(1)
    if how == "returned":
        shop.call("quote", old)
    elif how == "failed":
        with pytest.raises(TypeError):
            shop.call("quote", old, old)
    else:
        shop.ask("ask", old)
    twin = shop.twin()
    assert shop.call("quote", program(SECOND).Order(1)) == (1 if how == "returned" else 100)
    twin.apply(shop.log.entries[-1])
    assert twin.digests() == shop.replica.digests()


def test_a_snapshot_of_the_last_release_is_read(shop: Shop) -> None:
    shop.deploy(program(FIRST).Stall)
    shop.call("add", "a", 2)
    snapshot: Any = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    for added in ("python", "key", "hooks", "about"):
        del snapshot["objects"]["object"]["x"][added]
    shop.log.replica = Replica()
    shop.replica.restore(snapshot)
    upgrade(shop, program(SECOND).Stall)
    assert shop.call("add", "a", 1) == 30


def test_the_history_is_part_of_the_state_and_stops_a_second_run(shop: Shop) -> None:
    """Another program may have gone forward and back since this one has read the history."""
    first, second = program(FIRST).Stall, program(SECOND).Stall
    shop.deploy(first)
    old, new = successor_of(first).fingerprint, successor_of(second).fingerprint
    record = "double", "3.11", "digest"
    shop.send(("", "note_migration", ("x", record)))
    fails = successor_of(second, lambda _: 1 / 0)
    (reply,) = shop.send(("", "upgrade", ("x", old, *fails, record, True)))
    assert value_of(reply) is True
    restored = Replica()
    restored.restore(shop.replica.snapshot())
    assert restored.query("", "upgrades", ("x",)) == ((old,), (record,)) and old != new


def test_no_history_is_kept_below_its_level(log: Any) -> None:
    log.append(encode_raise(Feature.UPGRADE_HISTORY - 1, ()))
    shop = Shop(log)
    shop.deploy(program(FIRST).Stall)
    upgrade(shop, program(SECOND).Stall)
    (reply,) = shop.send(("", "note_migration", ("x", ("double", "3.11", "digest"))))
    with pytest.raises(UnknownMethod):
        value_of(reply)
    assert shop.replica.query("", "upgrades", ("x",)) == ((), ())
