"""An object whose code was compiled by another Python waits until its class is deployed again."""

import pickle
from collections import defaultdict
from typing import Any

import pytest

from paxos_ray.machines import (
    LEVEL,
    CannotSnapshot,
    ClassNeeded,
    Replica,
    encode_pass,
    encode_raise,
    encode_runs,
    value_of,
)
from paxos_ray.machines.replica import replica
from tests.machines.classes.upgrades import HOOKS, follow, move, wake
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
    order = vars(second).pop("Order")
    with pytest.raises(ClassNeeded, match=r"instances of stall\.Order.*have Stall refer to that"):
        wake(shop, second.Stall)
    with pytest.raises(ClassNeeded, match="compiled by Python"):
        shop.ask("read")
    second.Order = order
    wake(shop, second.Stall, lambda stall: stall.orders.append(stall.orders[0].total()))
    assert shop.ask("read") == [("a", 20)]
    assert shop.replica.deployed("x").state().orders[1] == 100


KEEPS = """
    def keep(self, value):
        self.items = value
"""


def test_functions_in_the_state_are_never_run(shop: Shop) -> None:
    shop.deploy(program(FIRST + KEEPS).Stall)
    shop.call("keep", defaultdict(lambda: 0))
    move(shop)
    with pytest.raises(ClassNeeded, match="a function or a class whose code was compiled by"):
        wake(shop, program(FIRST + KEEPS).Stall)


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


def test_the_calls_of_timers_are_not_left_out(shop: Shop) -> None:
    """Only the other Python can repeat it, even if no client has called."""
    shop.deploy(Reminders)
    shop.call("set", 10, "tea")
    shop.log.append(encode_runs("2.7"))
    since = len(shop.log.entries)
    snapshot: Any = pickle.loads(pickle.dumps(shop.replica.snapshot()))
    snapshot["objects"]["object"]["x"]["python"] = "2.7"
    waits = Replica()
    waits.restore(snapshot)
    shop.log.append(encode_pass(), stamp=9)
    waits.check(shop.log.entries[since:])
    shop.log.append(encode_pass(), stamp=10)
    with pytest.raises(ClassNeeded, match=r"only Python 2\.7"):
        waits.check(shop.log.entries[since:])
