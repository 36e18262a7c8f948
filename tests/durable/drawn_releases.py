"""Draws the releases of a program, deploys them, and checks the migrations of its actors against a
ledger. Each migration appends its name to the actor's state.

    python -m tests.durable.drawn_releases FIRST_SEED COUNT
"""

import logging
import sys
from dataclasses import dataclass, field, replace
from random import Random
from types import ModuleType

import pytest

import paxos_ray
from paxos_ray import testing

STEPS = 14
KEYS = 6

CLASS = """
SHARED = {constant}

class Account:
    def __init__(self): self.had = []
    def release(self): return {number}, SHARED
    def write(self):
        self.writes = getattr(self, "writes", 0) + 1
        return self.had
    def read(self): return self.had
    def fail(self):
        self.had.append("undone")
        raise KeyError
"""
MIGRATION = """
def {name}(account):
    account.wording = {wording}, SHARED
    account.had.append("{name}")
    {last_line}
"""


@dataclass(frozen=True)
class Release:
    """A program. Its code has these `migrations`, and it passes the last `passed` of them."""

    number: int
    constant: int = 0
    migrations: tuple[str, ...] = ()
    passed: int = 1


@dataclass
class Function:
    """The version of a migration that programs have."""

    wording: int = 0
    fails: bool = False
    has_failed: bool = False


@dataclass
class Entry:
    """The migrations that an actor has `had`, and those that it `needs_not`, as it is younger."""

    needs_not: tuple[str, ...]
    had: list[str] = field(default_factory=list)


class Run:
    def __init__(self, island, seed):
        self.island = island
        self.random = Random(seed)
        self.releases = [Release(0)]
        self.functions = {}
        self.ledger = {}
        self.current = self.releases[0]
        self.accounts = self.deploy(self.current)

    def deploy(self, release, **options):
        source = CLASS.format(**vars(release))
        for name in release.migrations:
            function = self.functions[name]
            last_line = "1 / 0" if function.fails else ""
            source += MIGRATION.format(name=name, wording=function.wording, last_line=last_line)
        module = sys.modules["drawn_bank"] = ModuleType("drawn_bank")
        exec(source, vars(module))
        passed = release.migrations[len(release.migrations) - release.passed :]
        migrate = [getattr(module, name) for name in passed]
        return self.island.actors("accounts", module.Account, migrate=migrate, hosts=1, **options)

    def publish(self, **changes):
        self.current = replace(self.current, number=len(self.releases), **changes)
        self.releases.append(self.current)
        self.deploy(self.current)

    def edit(self):
        passed = self.random.randint(0, len(self.current.migrations))
        self.publish(constant=self.random.randrange(2), passed=passed)

    def add_migration(self):
        name = f"migration_{len(self.functions)}"
        self.functions[name] = Function(fails=self.random.random() < 0.25)
        self.publish(migrations=(*self.current.migrations, name), passed=1)

    def reword(self):
        """Change the last migration, which also mends it."""
        if self.current.migrations:
            function = self.functions[self.current.migrations[-1]]
            function.wording += 1
            function.fails = False
            release = replace(self.current, passed=1)
            if not function.has_failed:
                with pytest.raises(paxos_ray.MigrationChanged):
                    self.deploy(release)
            self.deploy(release, correction=not function.has_failed)
            function.has_failed = False

    def go_to_another_release(self):
        self.current = self.random.choice(self.releases)
        self.deploy(self.current, downgrade=True)

    def build_on_another_release(self):
        """New code that follows a release which is not the current one."""
        base = self.random.choice(self.releases)
        if base.migrations[: len(self.current.migrations)] == self.current.migrations:
            self.current = base
            self.publish(passed=min(1, len(base.migrations)))

    def start_another_program(self):
        self.deploy(self.random.choice(self.releases))

    def restart(self):
        self.island.kill_hosts()

    def delete(self):
        key = self.random.randrange(KEYS)
        self.accounts.delete(key)
        self.ledger.pop(key, None)

    def call(self, key, method):
        entry = self.ledger.get(key) or Entry(self.current.migrations)
        due = [
            each for each in self.current.migrations if each not in (*entry.had, *entry.needs_not)
        ]
        call = getattr(self.accounts[key], method)
        if failing := [self.functions[name] for name in due if self.functions[name].fails]:
            with pytest.raises(paxos_ray.MigrationFailed):
                call()
            failing[0].has_failed = True
        elif method == "fail":
            with pytest.raises(KeyError):
                call()
        else:
            entry.had += due
            self.ledger[key] = entry
            assert (had := call()) == entry.had, f"actor {key} has had {had}, not {entry.had}"

    def call_some(self):
        for key in range(KEYS):  # the first is always busy, and the last nearly always idle
            if self.random.random() < 0.6**key:
                self.call(key, self.random.choice(("write", "write", "read", "fail")))


def check(seed):
    """Raises an exception if an actor gets other migrations than the ledger says."""
    try:
        with testing.island() as island:
            run = Run(island, seed)
            for key in range(0, KEYS, 2):
                run.call(key, "write")
            changes = [run.edit, run.reword, run.build_on_another_release, run.restart, run.delete]
            changes += [
                run.start_another_program,
                *[run.add_migration, run.go_to_another_release] * 3,
            ]
            for _ in range(STEPS):
                run.random.choice(changes)()
                run.call_some()
            for key in range(KEYS):
                run.call(key, "read")
    finally:
        sys.modules.pop("drawn_bank", None)


def main():
    """Check many seeds, and print those that fail."""
    logging.getLogger("paxos_ray").setLevel(logging.ERROR)
    first, count = map(int, sys.argv[1:])
    failed = 0
    for seed in range(first, first + count):
        try:
            check(seed)
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - go on with the others
            failed += 1
            print(f"seed {seed}: {type(error).__name__}: {error}", flush=True)  # noqa: T201
    print(f"{failed} of {count} seeds failed")  # noqa: T201
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
