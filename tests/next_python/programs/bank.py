"""A script that stores every kind of code in an embedded island, and later runs all of it.

Each argument names a function below, which is called with the island. Results are printed as JSON.
"""

import contextlib
import enum
import json
import os
import sys
import threading
import time
from collections import defaultdict
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple
from zoneinfo import ZoneInfo

import attrs
import pydantic

import paxos_ray
from paxos_ray import context, step

LIMIT_S = 60
FEE = int(os.environ.get("FEE", "1"))  # another value makes this another version of the code


def is_resumed():
    return os.path.exists("resumed")


@dataclass(frozen=True, order=True, slots=True)
class Money:
    cents: int
    tags: tuple = field(default_factory=tuple)

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError("negative")


class Entry(NamedTuple):
    money: Money
    note: str = "none"


@attrs.frozen
class Owner:
    name: str


class Kind(enum.Enum):
    CASH = 1

    def label(self):
        return self.name.lower()


class Receipt(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def without_sign(cls, cents):
        return abs(cents)


@cache
def fee():
    return FEE


@contextlib.contextmanager
def booking():
    yield fee()


def adder(amount):
    return lambda value: value + amount


def local_value():
    @dataclass(frozen=True)
    class Local:
        number: int

        def doubled(self):
            return 2 * self.number

    return Local(4)


def pay_slowly():
    account = context().actors["payee"]
    at = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Oslo"))
    account.deposit(100, at=at, receipt=Path("receipts") / "1")
    if not is_resumed():
        context().island.counter("paying").increment()
        threading.Event().wait()
    with booking() as cents:
        return Entry(replace(Money(0), cents=cents)), Receipt(cents=-3), Owner("ann")


class Account:
    def __init__(self):
        self.cents = 0
        self.notes = {}

    def deposit(self, cents, at=None, receipt=None):
        self.cents += cents

    def fill(self):
        self.counts = defaultdict(lambda: FEE + 6)
        self.rules = [adder(2), partial(adder(3), 1)]
        self.locals = {local_value()}
        self.items = paxos_ray.DurableList([adder(10)])
        context().after(100, "on_timer", adder(20), name="timer")
        context().actors[context().key].on_message.send(adder(30))

    def on_timer(self, function):
        if not is_resumed():
            context().after(100, "on_timer", function, name="timer")
        else:
            self.notes["timer"] = outcome(function, 1)

    def on_message(self, function):
        if not is_resumed():
            context().actors[context().key].on_message.options(delay_ms=100).send(function)
        else:
            self.notes["message"] = outcome(function, 1)

    def use(self):
        return {
            **self.notes,
            "default": outcome(lambda: self.counts["new"]),
            "closure": outcome(self.rules[0], 1),
            "partial": outcome(self.rules[1]),
            "local class": outcome(next(iter(self.locals)).doubled),
            "item": outcome(self.items[0], 1),
        }

    @paxos_ray.query
    def read(self):
        return self.cents

    async def _pay(self):
        add = await step(adder, 40)
        doubled = await step(lambda: local_value().doubled())
        subtract = await context().receive("function")
        entry, receipt, owner = await step(pay_slowly)
        assert entry.money < Money(9) and {owner} == {Owner("ann")}
        texts = repr(entry), Kind.CASH.label()
        return [outcome(add, 1), doubled, outcome(subtract, 1), receipt.cents, *texts]

    @paxos_ray.workflow
    async def pay(self):
        return await self._pay()

    @paxos_ray.workflow(pinned=True)
    async def pay_pinned(self):
        return await self._pay()


class Saver:
    def __init__(self):
        self.cents = 1

    def read(self):
        self.is_stored = True
        return self.cents


def add_interest(saver):
    saver.cents = sum(map(lambda cents: cents * 10, [saver.cents]))  # noqa: C417


@paxos_ray.replicated
class Ledger:
    def __init__(self):
        self.counts = defaultdict(lambda: 5)
        self.migrations = 0

    def add(self, key):
        self.counts[key] += 1
        return self.counts[key], self.migrations


def count_migration(ledger):
    ledger.migrations += 1


def replace_default(account):
    if hasattr(account, "counts"):
        account.counts = defaultdict(lambda: 8, account.counts)


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except paxos_ray.ClassNeeded as error:
        return str(error)


def until(condition):
    deadline = time.monotonic() + LIMIT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, condition
        time.sleep(0.02)
    return result


def write(island):
    """Store everything, with two runs in the middle of a step."""
    accounts = island.actors("accounts", Account)
    accounts["full"].fill()
    for key, method in (("plain", "pay"), ("pinned", "pay_pinned")):
        run = getattr(accounts[key], method).options(run_id="open").start()
        run.signal("function", lambda value: value - 50)
    island.actors("savers", Saver)["idle"].read()
    island.actors("savers", Saver, migrate=add_interest)
    island.large_map("functions").put("add", adder(60))
    island.deploy("ledger", Ledger).add("a")
    until(lambda: island.counter("paying").value() == 2)


def deploy(island):
    island.actors("accounts", Account)
    island.actors("savers", Saver, migrate=add_interest)
    island.deploy("ledger", Ledger)


def deploy_accounts(island):
    island.actors("accounts", Account, migrate=replace_default if FEE == 3 else None)


def upgrade(island):
    return island.upgrade("ledger", Ledger, count_migration).add("upgraded")


def values(island):
    full = island.actors("accounts")["full"]
    used = until(lambda: "timer" in (used := full.use()) and "message" in used and used)
    return {**used, "large": outcome(island.large_map("functions").get("add"), 1)}


def touch(island):
    """Store the actor's state again, and call one of its functions."""
    island.actors("accounts")["full"].deposit(1)
    return island.actors("accounts")["full"].use()["default"]


def plain_run(island):
    return island.actors("accounts").run("plain", "open").result(LIMIT_S)


def pinned_run(island):
    return island.actors("accounts").run("pinned", "open").result(LIMIT_S)


def move_pinned_run(island):
    accounts = island.actors("accounts")
    until(lambda: accounts.run("pinned", "open").status().state == "paused")
    accounts.move_runs(accounts.run("pinned", "open"))


def balance(island):
    return island.actors("accounts")["payee"].read()


def saver(island):
    return island.actors("savers")["idle"].read()


def ledger(island):
    return island.get("ledger").add("b")


def status(island):
    found = island.status()
    alarms = zip(found.alarm_kinds, found.alarms, strict=True)
    return found.level, [text for kind, text in alarms if kind == "python_needed"]


def raise_level(island):
    try:
        return island.raise_level()
    except paxos_ray.UpgradeNeeded as error:
        return str(error)


def await_level(island):
    return until(lambda: island.status().level > 22)


def call_waiting_group(island):
    try:
        island.actors("savers")["idle"].read.remote().result(7)
    except paxos_ray.TimedOut:
        return "timed out"


if __name__ == "__main__":
    embedded = paxos_ray.embed("bank", storage="state", storage_sync=False)
    results = {name: globals()[name](embedded) for name in sys.argv[1:]}
    sys.stdout.write(json.dumps(results))
    embedded.shutdown()
