"""Durable actors get new code."""

import os
import subprocess
import sys
from collections.abc import Callable
from textwrap import dedent
from types import ModuleType
from typing import Any

import pytest

import paxos_ray
from paxos_ray.testing import LocalIsland
from tests.durable import outside

HEAD = """
import dataclasses, enum, sys, typing
import paxos_ray

class Base:
    def set(self, **attributes):
        vars(self).update(attributes)

    def set_later(self, value):
        paxos_ray.context().after(10, self.keep, value)

    def keep(self, value):
        self.kept = value

    @paxos_ray.query
    def get(self):
        return vars(self)
"""

Program = Callable[..., Any]


@pytest.fixture
def program(monkeypatch: pytest.MonkeyPatch) -> Program:
    """Makes a module from its source, in place of the last one."""

    def load(source: str, name: str = "shop") -> ModuleType:
        monkeypatch.delitem(sys.modules, "shop", raising=False)
        module = ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(HEAD + dedent(source), name, "exec", dont_inherit=True), vars(module))
        return module

    return load


@pytest.fixture
def deploy(island: LocalIsland, program: Program) -> Program:
    """Deploys a version of a class, with a migration that has this body and name."""

    def deploy(version: int, body: str = "", name: str = "migrate", **options: Any) -> Any:
        module = program(
            f"class Cart(Base):\n def version(self): return {version}\n"
            f"def {name}(cart): {body or 'pass'}"
        )
        migrate = getattr(module, name) if body else None
        return island.actors("carts", module.Cart, migrate=migrate, hosts=1, **options)

    return deploy


def test_the_same_code_keeps_its_hosts(deploy: Program) -> None:
    hosts = deploy(1, "cart.n = 0").status().hosts
    assert deploy(1, "cart.n = 0").status().hosts == hosts != deploy(2).status().hosts


def test_each_migration_runs_once_for_each_older_actor(
    island: LocalIsland, deploy: Program
) -> None:
    carts = deploy(1)
    for key in ("busy", "idle"):
        carts[key].set(steps=[])
    deploy(2, "cart.steps.append(2)")
    carts["new"].set(steps=[])
    assert carts["busy"].get() == {"steps": [2]}
    deploy(3, "cart.steps.append(3)", "third")
    deploy(4, "cart.steps.append(3)", "third")  # the program still has it
    for _ in range(2):
        assert [carts[key].get()["steps"] for key in carts] == [[2, 3], [2, 3], [3]]
        island.kill_hosts()


@pytest.mark.parametrize("version", [2, 3])
def test_a_failing_migration_keeps_the_state_until_it_is_corrected(
    deploy: Program, version: int
) -> None:
    carts = deploy(1)
    carts["good"].set(n=1)
    carts["bad"].set(n=0)
    deploy(2, "cart.n += 10; 1 / (cart.n - 10)")
    assert carts["good"].get() == {"n": 11}
    with pytest.raises(paxos_ray.MigrationFailed, match=r"ZeroDivisionError.*corrected"):
        carts["bad"].get()
    deploy(version, "cart.n += 10")
    deploy(2, "cart.n += 10; 1 / (cart.n - 10)")  # an old program
    assert [carts[key].get()["n"] for key in ("good", "bad")] == [11, 10]


def test_old_code_comes_back_only_on_request(
    deploy: Program, caplog: pytest.LogCaptureFixture
) -> None:
    cart = deploy(1)["a"]
    deploy(2)
    assert deploy(1)["a"].version() == 2
    assert "downgrade=True" in caplog.text
    deploy(1, downgrade=True)
    assert cart.version() == 1
    assert deploy(2)["a"].version() == 1


def test_going_back_withdraws_the_later_migrations(deploy: Program) -> None:
    carts = deploy(1)
    for key in ("migrated", "read", "unused"):
        carts[key].set(n=1)
    deploy(2, "cart.n *= 100")
    assert carts["migrated"].get() == {"n": 100}
    deploy(1, downgrade=True)
    assert carts["read"].get() == {"n": 1}
    carts["new"].set(n=1)
    deploy(2, "cart.n *= 100", downgrade=True)
    assert [carts[key].get()["n"] for key in carts] == [100] * 4


def test_a_missing_attribute_asks_for_a_migration(island: LocalIsland, program: Program) -> None:
    island.actors("carts", program("class Cart(Base): pass").Cart)["a"].set(n=1)
    new = """
    class Cart(Base):
        def __init__(self): self.total = 0
        def add(self): self.total += 1
    """
    with pytest.raises(AttributeError) as raised:
        island.actors("carts", program(new).Cart)["a"].add()
    assert "migrate=" in raised.value.__notes__[0]


def test_classes_and_their_module_can_be_renamed(island: LocalIsland, program: Program) -> None:
    source = """
    class Size(enum.Enum):
        SMALL = 1
    class {}(Base):
        def check(self):
            return type(self).__name__, self.size is Size.SMALL, self.kept is Size.SMALL
    """
    old = program(source.format("Cart"))
    cart = island.actors("carts", old.Cart)["a"]
    cart.set(size=old.Size.SMALL)
    cart.set_later(old.Size.SMALL)
    island.actors("carts", program(source.format("Basket"), "store").Basket)
    island.advance(10)
    assert cart.check() == ("Basket", True, True), "the state and the timer have the new Size"
    moved = program(source.format("Basket"), "market")
    island.actors("carts", moved.Basket)
    cart.keep(moved.Size.SMALL)
    assert cart.check() == ("Basket", True, True), "the state and the argument have the new Size"


def test_fields_and_members_are_matched_by_name(island: LocalIsland, program: Program) -> None:
    source = """
    import pydantic
    @dataclasses.dataclass(frozen=True, slots=True)
    class Data: {fields}
    class Row(typing.NamedTuple): {fields}
    class Model(pydantic.BaseModel): {fields}
    Size = enum.Enum("Size", "{members}", module=__name__)

    @dataclasses.dataclass
    class Cart(Base):
        {own}
        def fill(self):
            self.values = [kind(a=1, b=2) for kind in (Data, Row, Model)]
            self.size = Size.SMALL
            self.set_later(Row(a=1, b=2))
        @paxos_ray.query
        def read(self):
            values = [*self.values, self.kept]
            return [(each.a, each.b, each.c) for each in values], self.size.name, self.tags
    """
    old = source.format(fields="a: int; b: int", members="SMALL LARGE", own="")
    island.actors("carts", program(old).Cart)["a"].fill()
    tags = "tags: list = dataclasses.field(default_factory=list)"
    new = source.format(fields="b: int; a: int; c: int = 3", members="LARGE SMALL", own=tags)
    cart = island.actors("carts", program(new).Cart)["a"]
    island.advance(10)
    for _ in range(2):
        assert cart.read() == ([(1, 2, 3)] * 4, "SMALL", [])
        island.kill_hosts()


def test_inner_classes_are_told_apart(island: LocalIsland, program: Program) -> None:
    source = """
    class Payment:
        class Row(typing.NamedTuple): {0}
    class Cart(Base):
        class Row(typing.NamedTuple): {0}
        def fill(self):
            self.rows = Payment.Row(a=1, b=2), Cart.Row(a=1, b=2)
        def check(self, *given):
            assert list(map(type, self.rows + given)) == [Payment.Row, Cart.Row] * 2
            return self.rows
    """
    island.actors("carts", program(source.format("a: int; b: int")).Cart)["a"].fill()
    new = program(source.format("b: int; a: int"))
    rows = new.Payment.Row(a=1, b=2), new.Cart.Row(a=1, b=2)
    returned = island.actors("carts", new.Cart)["a"].check(*rows)
    assert [(type(row), row) for row in returned] == [(type(row), row) for row in rows]


def test_a_state_that_does_not_fit_is_kept_for_a_migration(
    island: LocalIsland, program: Program
) -> None:
    source = """
    @dataclasses.dataclass
    class Item: {}: int
    class Cart(Base):
        def fill(self): self.item = Item(5)
    def rename(cart): cart.item.cents = vars(cart.item).pop("price")
    """
    cart = island.actors("carts", program(source.replace("{}", "\n        price")).Cart)["a"]
    cart.fill()
    new = program(source.replace("{}", "\n        cents"))
    island.actors("carts", new.Cart)
    with pytest.raises(paxos_ray.MigrationFailed, match=r"Item\.cents.*state is kept"):
        cart.get()
    island.actors("carts", new.Cart, migrate=new.rename)
    assert cart.get() == {"item": new.Item(5)}


def test_a_class_that_cannot_be_loaded_replaces_nothing(
    island: LocalIsland, program: Program, deploy: Program
) -> None:
    source = """
    def load():
        assert not sys.modules["tests.durable.outside"].faults, "no such library"
    class Library:
        def __reduce__(self): return load, ()
    class Cart(Base):
        library = Library()
    """
    cart = deploy(1)["a"]
    outside.faults.add("library")
    with pytest.raises(paxos_ray.InvalidClass, match=r"no such library.*previous version keeps"):
        island.actors("carts", program(source).Cart)
    assert cart.version() == 1
    with pytest.raises(paxos_ray.InvalidClass, match="no such library"):
        island.actors("others", program(source).Cart)
    island.advance(0)
    assert island.actors("others", program("class Cart(Base): pass").Cart)["a"].get() == {}


PROGRAM = """
import logging, random, sys
import ray
import paxos_ray
from paxos_ray import testing

log, words = logging.getLogger("shop"), {"a", "b", "c", "d"}
island = testing.island()

@ray.remote
def quote(): return 1

@ray.remote
class Helper:
    def help(self): pass

@paxos_ray.replicated
class Stock:
    def add(self): pass

class Account:
    def debit(self): pass

stock, accounts = island.deploy("stock", Stock), island.actors("accounts", Account)
ann, prices, jobs = accounts["ann"], island.map("prices"), island.queue("jobs")
dice = random.Random()

@ray.remote(num_cpus=2, max_restarts=1)
class Cart:
    def __init__(self): self.n = 0

    @ray.method(num_returns=1)
    def add(self):
        log.info("%s", (words, quote, Helper, Cart, dice.random(), random.random()))
        stock.add(), ann.debit.send(), prices.put("a", 1), jobs.offer(1), len(accounts)
        self.n += 1
        return island.counter("visits").increment(1)

if sys.argv[1] == "used":
    Cart.__ray_actor_class__().add(), quote.options(num_cpus=1), Helper.options(name="a")
    log.setLevel(logging.ERROR)
assert island.actors("carts", Cart)["a"].add() >= 1
assert not ray.is_initialized()
print(island._server.query("carts", "actors.deployment", ["fingerprint"])["fingerprint"])
"""


@pytest.mark.slow
def test_two_runs_of_a_program_have_the_same_code() -> None:
    fingerprints = [
        subprocess.run(
            [sys.executable, "-c", PROGRAM, use],
            env={**os.environ, "PYTHONHASHSEED": str(seed)},
            stdout=subprocess.PIPE,
            check=True,
            timeout=120,
        ).stdout
        for seed, use in enumerate(("used", "unused"))
    ]
    assert fingerprints[0] == fingerprints[1] != b""
