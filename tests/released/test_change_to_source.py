"""A running group of the oldest served release changes to source, and loses nothing."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.released.installed import SERVED, Packages, old_and_new
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

ACCOUNTS = """
from dataclasses import dataclass

import paxos_ray

FEE = {fee}

@dataclass
class Line:
    cents: int

def fee():
    paxos_ray.context().island.counter("fees").increment()
    return Line(FEE)

def add_bonus(account):
    account.last = Line(account.last.cents + 1000)

class Account:
    def __init__(self, currency):
        self.currency = currency
        self.last = Line(0)
        self.lines = paxos_ray.DurableList()
        self.by_name = paxos_ray.DurableDict()

    def add(self, line):
        self.last = line
        self.lines.append(Line(line.cents))
        self.by_name["first"] = Line(line.cents)
        paxos_ray.context().after(86_400_000, self.add, Line(1), name="tomorrow")
        return line

    def tick(self):
        paxos_ray.context().every(200, self._note, Line(5), name="tick")

    def _note(self, line):
        self.last = Line(line.cents + FEE)

    @paxos_ray.query
    def cents(self):
        lines = [self.last, *self.lines, *self.by_name.values()]
        assert all(type(line) is Line for line in lines)
        return [self.currency, *(line.cents for line in lines)]

    async def _pay_twice(self):
        first = await paxos_ray.step(fee)
        await paxos_ray.context().receive("go")
        self.last = await paxos_ray.step(fee)
        return [first.cents, self.last.cents]

    @paxos_ray.workflow(pinned=True)
    async def pinned(self):
        return await self._pay_twice()

    @paxos_ray.workflow
    async def following(self):
        return await self._pay_twice()
"""
WORKFLOWS = "pinned", "following"


def test_a_running_group_changes_to_source(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        for client, fee in ((old, 10), (new, 20)):
            package = tmp_path / "checkouts" / str(fee) / "bank"
            package.mkdir(parents=True)
            (package / "__init__.py").write_text("")
            (package / "accounts.py").write_text(ACCOUNTS.format(fee=fee))
            client.ask(f"sys.path.insert(0, {str(package.parent)!r})")
            client.ask("str(bank := __import__('bank.accounts').accounts)")
        deploy = "str(group := island.actors('accounts', bank.Account, args=['EUR'], hosts=1, {}))"

        old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        old.ask(deploy.format(""))
        old.ask("[group[key].add(bank.Line(7)) for key in ('migrated', 'pending')]")
        old.ask(deploy.format("migrate=bank.add_bonus"))
        old.ask("group['migrated'].add(bank.Line(8))")
        old.ask("group['ticking'].tick()")
        for method in WORKFLOWS:
            old.ask(f"str({method} := group[{method!r}].{method}.options(run_id='open').start())")
        until(lambda: old.ask("pinned.status().state == following.status().state == 'waiting'"))

        packages.install_beside()
        new.ask(
            "str((island := paxos_ray.attach('shop')).renew(timeout_s=LIMIT_S, progress=False))"
        )
        new.ask("str(group := island.actors('accounts'))")
        check = "paxos_ray.check_runs(group, bank.Account, args=['EUR'], source=True)"
        assert new.ask(f"[(check := {check}).checked, check.has_passed]") == [2, True]
        new.ask(deploy.format("source=True"))
        old.ask(deploy.format("migrate=bank.add_bonus"))  # as when the old program starts again
        assert new.ask("group.status().source")
        shutil.rmtree(tmp_path / "checkouts")

        assert new.ask("group.inspect('pending').attributes['last'].fields") == {"cents": 7}
        for client in (old, new):
            assert client.ask("group['pending'].cents()") == ["EUR", 1007, 7, 7]
            assert client.ask("group['migrated'].cents()") == ["EUR", 8, 7, 8, 8]
            assert client.ask("[t.name for t in group.inspect('pending').timers]") == ["tomorrow"]
            assert client.ask("group['new'].add(bank.Line(3)) == bank.Line(3)")
        assert old.ask("group['new'].cents()") == ["EUR", 3, 3, 3, 3]
        until(lambda: old.ask("group['ticking'].cents()") == ["EUR", 25])

        old.ask("[run.signal('go', None) for run in (pinned, following)]")
        assert old.ask("[pinned.result(), following.result()]") == [[10, 10], [10, 20]]
        assert old.ask("group['pinned'].cents()") == ["EUR", 10]
        assert old.ask("island.counter('fees').value()") == 4
        assert new.ask("[(status := group.status()).dead, status.failed_migrations]") == [0, []]
