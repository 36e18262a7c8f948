"""Kills a program with an embedded island at random moments, also in its start and in its stop.
Checks that no acknowledged write is lost, and that nothing takes effect twice.

    python -m tests.embedding.kills 200 [SEED]
"""

import importlib
import os
import pkgutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path
from random import Random

import paxos_ray
from paxos_ray import DurableList, context, step
from tests.support.soon import SOON_S, until

LIMITS = paxos_ray.Limits(cache_bytes=20_000)  # so that there is a state file
LARGE_BYTES = 5_000_000
ACCOUNTS = 3
PARTS = 4


class Ledger:
    def __init__(self):
        self.rows = DurableList()

    def add(self, number):
        self.rows.append((number, bytes(300)))

    @paxos_ray.query
    def numbers(self):
        return [number for number, _ in self.rows]


class Account(Ledger):
    def pay(self, number, ledger):
        self.add(number)
        ledger.add.send(number)


def pack_parts():
    for part in range(context().last_checkpoint or 0, PARTS):
        time.sleep(0.01)
        context().emit(part)
        context().checkpoint(part + 1)


def large_value(number):
    return Random(number).randbytes(LARGE_BYTES)


class Order:
    @paxos_ray.workflow
    async def place(self, number, charged, shipped):
        await step(charged.add, number)
        if number % 5 == 0:
            # Kills that follow each other this quickly use up attempts.
            await step.options(detached=True, attempts=100, max_pause_s=1)(pack_parts)
        if number % 100 == 0:
            assert await step(large_value, number) == large_value(number)
        shipped.add.send(number)
        return number


class Shop:
    """Each number is one payment, one order, and one key of a map."""

    def __init__(self, storage: Path) -> None:
        self.island = paxos_ray.embed("shop", storage=storage, limits=LIMITS)
        self.ledgers = self.island.actors("ledgers", Ledger)
        self.accounts = self.island.actors("accounts", Account)
        self.orders = self.island.actors("orders", Order)
        self.sold = self.island.map("sold")

    def sell(self, number: int) -> None:
        ledgers = self.ledgers
        self.accounts[number % ACCOUNTS].pay(number, ledgers["paid"])
        place = self.orders[number].place.options(run_id="1")
        place.start(number, ledgers["charged"], ledgers["shipped"])
        self.sold.put(str(number), number)

    def check(self, acknowledged: set[int]) -> None:
        """Let all work end, and compare its effects with the numbers whose sales have returned."""
        paid = Counter(n for key in range(ACCOUNTS) for n in self.accounts[key].numbers())
        assert set(paid.values()) <= {1}, "a call took effect twice"
        assert acknowledged <= paid.keys(), "a call was lost"
        assert all(self.sold.get(str(number)) == number for number in acknowledged)
        started = []
        for number in paid:
            try:
                run = self.orders.run(number, "1")
                assert run.result(2 * SOON_S) == number
            except paxos_ray.UnknownRun:
                assert number not in acknowledged, "a run was lost"
                continue
            started.append(number)
            errors = [
                each.error
                for step in run.steps()
                for each in step.attempts
                if each.state == "failed"
            ]
            assert all("HostCrashed" in error for error in errors), errors
            if number % 5 == 0:  # a kill between the two calls repeats one output
                parts = [output.value for output in run.follow()]
                assert list(dict.fromkeys(parts)) == list(range(PARTS)), parts
        for name, numbers in (("paid", paid), ("charged", started), ("shipped", started)):
            ledger = self.ledgers[name]
            until(lambda: len(ledger.numbers()) >= len(numbers), lambda: name)  # noqa: B023
            assert sorted(ledger.numbers()) == sorted(numbers), name


def in_fork(function, *arguments) -> int:
    """Call a function in a child that needs no imports. Returns its pid."""
    if child := os.fork():
        return child
    try:
        function(*arguments)
        os._exit(0)
    except BaseException:  # noqa: BLE001 - the child must not return
        traceback.print_exc()
        os._exit(1)


def numbers_in(file: Path) -> list[int]:
    return [int(line) for line in file.read_text().split()]


def sell_for_ever(folder: Path) -> None:
    begun = (folder / "begun").open("ab", buffering=0)
    acknowledged = (folder / "acknowledged").open("ab", buffering=0)
    number = max(numbers_in(folder / "begun"), default=-1)
    shop = Shop(folder)
    while True:
        number += 1
        begun.write(b"%d\n" % number)
        shop.sell(number)
        acknowledged.write(b"%d\n" % number)


def check(folder: Path) -> None:
    shop = Shop(folder)
    acknowledged = set(numbers_in(folder / "acknowledged"))
    shop.check(acknowledged)
    shop.island.shutdown()
    has_state_file = any(folder.glob("shop/*-state"))
    sys.stdout.write(
        f"{len(acknowledged)} sales, none lost or doubled; state file: {has_state_file}\n"
    )
    sys.stdout.flush()


def kill_once(folder: Path, random: Random, start_s: float) -> float | None:
    """Returns the time until the first sale, if it has waited for that."""
    before = (folder / "acknowledged").stat().st_size
    began = time.monotonic()
    child = in_fork(sell_for_ever, folder)
    took_s = None
    try:
        if start_s and random.random() < 0.3:
            time.sleep(random.uniform(0, start_s))
        else:
            until(lambda: (folder / "acknowledged").stat().st_size > before)
            took_s = time.monotonic() - began
            time.sleep(random.uniform(0, 0.3))
        if random.random() < 0.2:
            os.kill(child, signal.SIGTERM)
            time.sleep(random.uniform(0, 0.1))
    finally:
        os.kill(child, signal.SIGKILL)
    assert os.WIFSIGNALED(os.waitpid(child, 0)[1]), "the program has failed"
    return took_s


def main(kills: int, seed: int = 0) -> None:
    for package in ("durable", "embedding"):  # once for all children
        path = [os.path.join(*paxos_ray.__path__, package)]
        for module in pkgutil.walk_packages(path, f"paxos_ray.{package}."):
            importlib.import_module(module.name)
    random = Random(seed)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "acknowledged").touch()
        start_s = 0.0
        for _ in range(kills):
            start_s = kill_once(folder, random, start_s) or start_s
        assert os.waitpid(in_fork(check, folder), 0)[1] == 0


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
