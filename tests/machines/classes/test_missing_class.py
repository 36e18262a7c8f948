"""An object whose code was compiled by another Python waits until its class is deployed again."""

import pickle
from typing import Any

import pytest

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import CannotSnapshot, ClassNeeded, InvalidClass
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import encode_pass, encode_raise, encode_runs
from paxos_ray.machines.replica import replica
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.user_code import reducer
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode
from tests.machines.classes.upgrades import HOOKS, follow, move, of_another_python, upgrade, wake
from tests.machines.programs import FIRST, SECOND, program
from tests.machines.shop import Shop, deployment
from tests.machines.users import Reminders


@pytest.fixture
def shop(log: Any) -> Shop:
    log.append(encode_raise(LEVEL, ()))
    return Shop(log)


def test_calls_are_rejected_until_the_class_is_deployed(shop: Shop) -> None:
    shop.deploy(program(FIRST).Stall)
    shop.call("add", "a", 2)
    shop.send(("sold", "increment", (1,)))
    move(shop)
    before = shop.replica.digests()
    message = r"'x' was compiled by Python 2\.7.*island\.deploy\('x', Stall\)"
    with pytest.raises(ClassNeeded, match=message):
        shop.call("add", "a", 1)
    with pytest.raises(ClassNeeded, match=message):
        shop.ask("read")
    with pytest.raises(ClassNeeded, match=message):
        value_of(shop.send(deployment(program(FIRST).Stall))[0])
    assert shop.replica.digests()["x"] == before["x"]
    assert shop.replica.query("", "objects") == [("sold", "counter", ""), ("x", "object", "Stall")]
    assert shop.replica.query("", "describe", ("x",))["methods"]["read"] is True
    assert value_of(shop.send(("sold", "increment", (1,)))[0]) == 2
    shop.log.replica = shop.twin()
    assert shop.replica.objects_needing_python() == [("x", "Stall", "2.7")]
    assert wake(shop, program(FIRST).Stall) is True
    assert shop.replica.objects_needing_python() == []
    assert shop.call("add", "a", 1) == 3
    follow(shop)


def test_classes_in_the_state_are_those_of_the_new_program(shop: Shop) -> None:
    first = program(FIRST)
    shop.deploy(first.Stall)
    shop.call("add", "a", 2)
    shop.call("place", first.Order(1))
    move(shop)
    second = program(SECOND, "__main__")
    wake(shop, second.Stall, lambda stall: stall.orders.append(stall.orders[0].total()))
    assert shop.ask("read") == [("a", 20)]
    assert shop.replica.deployed("x").state().orders[1] == 100


KEEPS = """
    def keep(self, factory):
        import collections
        self.items = collections.defaultdict(factory)
    def count(self):
        self.keep(lambda: 1)
    def count_later(self):
        paxos_ray.context().after(10, "keep", lambda: 1)
    def look_up(self):
        return self.items["new"]
"""


def move_with_functions(shop: Shop) -> None:
    """Like `move`, and mark the functions in the state and the timers as compiled there, too."""
    deployed = shop.replica.deployed("x")
    deployed.checkpoints.write(of_another_python(deployed.checkpoints.latest))
    for name, timer in deployed.timers:
        deployed.timers.set(name, *timer._replace(payload=of_another_python(timer.payload)))
    move(shop)


@pytest.mark.parametrize("method", ["count", "count_later"])
def test_functions_without_text_load_from_their_level(log: Any, method: str) -> None:
    log.append(encode_raise(Feature.FUNCTION_TEXT - 1, ()))
    shop = Shop(log)
    shop.deploy(program(FIRST + KEEPS).Stall)
    shop.call(method)
    move_with_functions(shop)
    assert shop.replica.objects_needing_python()
    with pytest.raises((ClassNeeded, InvalidClass), match="a function or a class whose code was"):
        wake(shop, program(FIRST + KEEPS).Stall)
    assert not shop.replica.objects_needing_python(), "it no longer keeps the level"
    log.append(encode_raise(Feature.FUNCTION_TEXT, ()))
    assert shop.replica.objects_needing_python()
    wake(shop, program(FIRST + KEEPS).Stall)
    log.append(encode_pass(), stamp=10)
    with pytest.raises(ClassNeeded, match=rf"Stall\.{method}\.<locals>\.<lambda> was compiled"):
        shop.call("look_up")
    wake(shop, program(SECOND + KEEPS).Stall, lambda stall: stall.keep(int))
    assert shop.call("look_up") == 0


def test_an_arrived_class_that_the_program_lacks_loads_without_its_methods(shop: Shop) -> None:
    first = program(FIRST)
    shop.deploy(first.Stall)
    shop.call("place", first.Order(1))
    move_with_functions(shop)
    second = program(FIRST)
    del second.Order
    wake(shop, second.Stall)
    (order,) = shop.replica.deployed("x").state().orders
    assert order.number == 1
    with pytest.raises(ClassNeeded, match=r"Order\.total was compiled by Python 2"):
        order.total()


@pytest.mark.parametrize("renewed", [False, True])
def test_calls_after_the_checkpoint_are_not_repeated_by_other_code(
    shop: Shop, renewed: bool
) -> None:
    shop.deploy(program(FIRST).Stall)
    shop.call("fill", 5_000)
    shop.call("add", "a", 2)
    if renewed:
        shop.replica.deployed("x").renew()
        move(shop)
        wake(shop, program(FIRST).Stall)
        assert shop.call("add", "a", 1) == 3
        return
    move(shop)
    with pytest.raises(ClassNeeded, match=r"that only Python 2\.7 can repeat"):
        shop.replica.check(())
    shop.twin().check(())  # an island that is already running continues
    with pytest.raises(CannotSnapshot, match=r"has 1 calls after the state, which only Python 2"):
        wake(shop, program(FIRST).Stall)


def test_missed_hooks_are_called_later(shop: Shop) -> None:
    shop.deploy(program(FIRST + HOOKS).Stall)
    shop.log.open(100)
    move(shop)
    assert shop.replica.due() == 101
    shop.log.open(10**6, stamp=200)
    assert shop.replica.due() == 10**6 + 201, "nothing is due"
    shop.log.replica = shop.twin()
    wake(shop, program(FIRST + HOOKS).Stall)
    assert shop.call("close") == ["ended"]
    shop.log.open(10**6, stamp=600)
    assert shop.call("close") == ["ended", "ticked"]


def test_another_python_cannot_repeat_calls_from_the_log(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their results were acknowledged, so they must not be rejected now."""
    old, log = shop.replica, shop.log
    log.append(encode_runs("2.7"))
    monkeypatch.setattr(replica, "PYTHON", "2.7")
    shop.deploy(program(FIRST).Stall)
    shop.call("add", "a", 2)
    snapshot: Any = pickle.loads(pickle.dumps(old.snapshot()))
    shop.send(("sold", "increment", (1,)))
    monkeypatch.undo()

    def start() -> Replica:
        started = Replica()
        started.restore(snapshot)
        return started

    start().check(log.entries)
    assert log.replay(start()).query("sold", "value") == 1
    monkeypatch.setattr(replica, "PYTHON", "2.7")
    shop.call("add", "a", 1)
    monkeypatch.undo()
    for refused in (start().check, lambda _: log.replay(start()), Replica().check):
        with pytest.raises(ClassNeeded, match=r"that only Python 2\.7 can repeat"):
            refused(log.entries)
    assert start().must_say_python


@pytest.mark.parametrize("python", ["2.7", "3.99"], ids=["waiting", "running"])
def test_the_calls_of_timers_are_not_left_out(shop: Shop, python: str) -> None:
    """Only the other Python can repeat it, even if no client has called."""
    shop.deploy(Reminders)
    shop.call("set", 10, "tea")
    shop.log.append(encode_runs("2.7"))
    since = len(shop.log.entries)
    snapshot: Any = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    snapshot["objects"]["object"]["x"]["python"] = python
    waits = Replica()
    waits.restore(snapshot)
    assert bool(waits.objects_needing_python()) is (python == "2.7")
    shop.log.append(encode_pass(), stamp=9)
    waits.check(shop.log.entries[since:])
    shop.log.append(encode_pass(), stamp=10)
    with pytest.raises(ClassNeeded, match=r"only Python 2\.7"):
        waits.check(shop.log.entries[since:])


def test_an_object_that_waits_on_one_citizen_waits_on_newcomers(shop: Shop) -> None:
    shop.deploy(Reminders)
    snapshot: Any = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    snapshot["objects"]["object"]["x"] |= {"python": "3.99", "missed": []}
    newcomer = Replica()
    newcomer.restore(snapshot)
    assert newcomer.objects_needing_python() == [("x", "Reminders", "3.99")]


def bare(cls: type) -> bytes:
    """Pickle a class as release 0.18 did."""
    with reducer._by_value():
        return reducer._pickling.dumps(cls)  # Ray's copy, once any test has imported it


def test_an_unchanged_class_gains_its_text_from_its_level(log: Any) -> None:
    log.append(encode_raise(Feature.FUNCTION_TEXT - 1, ()))
    shop, first = Shop(log), program(FIRST + KEEPS)
    shop.send(("", "deploy", ("x", fingerprint(first.Stall), bare(first.Stall), pack(((), {})))))
    shop.call("place", first.Order(1))
    shop.call("count_later")
    edited = program(FIRST.replace("return self.number", "return 100") + KEEPS)
    assert upgrade(shop, edited.Stall, lambda stall: 1 / 0) is False
    assert shop.replica.query("", "describe", ("x",))["is_bare"]
    log.append(encode_raise(Feature.FUNCTION_TEXT, ()))
    digest, timers = shop.replica.digests()["x"], shop.replica.due()
    assert upgrade(shop, edited.Stall, lambda stall: 1 / 0) is True
    assert not has_bare_bytecode(shop.replica.deployed("x").code.packed)
    assert (shop.replica.digests()["x"], shop.replica.due()) == (digest, timers)
    assert shop.replica.query("", "upgrades", ("x",)) == ((), ())
    assert shop.call("quote", edited.Order(2)) == 2, "that change waits for a real upgrade"
    assert upgrade(shop, edited.Stall) is False
