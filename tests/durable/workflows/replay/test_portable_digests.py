"""A retry is recognized however its arguments were built."""

from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.durable.workflows import journal

PATHS = Path("/a/b"), Path("/a") / "b"


class Account:
    def __init__(self):
        self.balance = 0

    def deposit(self, amount, note=None):
        self.balance += amount
        return self.balance

    @paxos_ray.workflow
    async def credit(self, note):
        await paxos_ray.context().receive("note")


attempts = []


def pay_by_path(account):
    attempts.append(None)
    account.deposit(100, PATHS[len(attempts) - 1])
    assert len(attempts) > 1


def pay_by_function(account):
    attempts.append(None)
    account.deposit(1, len(attempts))
    assert len(attempts) > 1
    account.deposit(100, lambda: None)


class Payer:
    @paxos_ray.workflow
    async def pay(self, function, account):
        await paxos_ray.step.options(attempts=2, pause_s=0)(function, account)


@pytest.fixture
def account(paxos_island):
    attempts.clear()
    return paxos_island.actors("accounts", Account)["a"]


def test_a_step_that_builds_a_path_in_another_way_calls_once(paxos_island, account):
    paxos_island.actors("payers", Payer)["a"].pay(pay_by_path, account)
    assert account.deposit(0) == 100


def test_an_earlier_journal_can_pass_a_function_in_a_retry(paxos_island, account, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", journal.Version.FUNCTIONS)
    paxos_island.actors("payers", Payer)["a"].pay(pay_by_function, account)
    assert account.deposit(0) == 102


def test_keys_and_run_ids_compare_paths_by_content(paxos_island, account):
    deposit = account.deposit.options(idempotency_key="a")
    start = account.credit.options(run_id="a").start
    keyed_start = account.credit.options(run_id="b", idempotency_key="b").start
    put = paxos_island.large_map("files").put.options(idempotency_key="a")
    assert [deposit(100, path) for path in PATHS] == [100, 100]
    run = start(PATHS[0])
    calls = (
        start,
        keyed_start,
        lambda path: put("a", path),
        lambda path: run.signal("other", path, idempotency_key="a"),
    )
    for call in calls:
        for path in PATHS:
            call(path)
        with pytest.raises(paxos_ray.IdempotencyConflict):
            call(Path("/a/c"))
