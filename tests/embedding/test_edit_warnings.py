"""Warnings about edits whose harm would otherwise appear much later."""

import threading

import pytest

from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

SHOP = """
import subprocess, paxos_ray
from paxos_ray import context, step

LIMIT = 10
trace = []

def charge():
    trace.append("charge")

def double(order):
    order.cents *= 2

class Order:
    def __init__(self):
        self.cents = 1

    def read(self):
        return self.cents, LIMIT

    def schedule(self):
        context().cron("30 2 29 2 *", self.remind, name="reminder")

    def remind(self):
        pass

    @paxos_ray.workflow
    async def place(self):
        trace.append("place")
        await step(charge)
        return await context().receive("go")

    @paxos_ray.workflow
    async def browse(self):
        trace.append("browse")
        await context().receive("go")
"""
RENAMED = SHOP.replace("charge", "bill")
RAISED = SHOP.replace("LIMIT = 10", "LIMIT = 20")


@pytest.fixture
def restart(embed, application, monkeypatch):
    """Restarts with this code and waits for the background check."""
    monkeypatch.setattr("paxos_ray.embedding.edit_checks.START_DELAY_S", 0.01)
    monkeypatch.setattr("paxos_ray.durable.checking.spot_check.TIME_BUDGET_S", SOON_S)

    def restart(text, migrate=False, **options):
        embed().shutdown()
        shop = application(text)
        restart.trace = shop.trace
        migration = shop.double if migrate else None
        orders = embed().actors("orders", shop.Order, migrate=migration, **options)
        until(lambda: all(t.name != "paxos_ray edit check" for t in threading.enumerate()))
        return orders

    return restart


def start_waiting(workflow):
    run = workflow.options(run_id="1").start()
    until(lambda: run.status().state == "waiting")


def findings(caplog):
    return [message for message in caplog.messages if "with the current code" in message]


@pytest.mark.parametrize("options", [{}, {"source": True}, {"migrate": True}], ids=str)
def test_a_renamed_step_warns_and_leaves_the_run_alone(restart, caplog, options):
    start_waiting(restart(SHOP, source=options.get("source"))["ann"].place)
    run = restart(RENAMED, **options).run("ann", "1")
    (warning,) = findings(caplog)
    assert all(word in warning for word in ("orders['ann'].place", "pause", "charge", "bill"))
    assert (run.status().state, run.status().version) == ("waiting", 1)
    assert "bill" not in restart.trace

    run.pin()  # as the warning advises
    run = restart(RENAMED, **options).run("ann", "1")
    run.signal("go", 7)
    assert run.result(SOON_S) == 7
    assert findings(caplog) == [warning]


def test_each_start_warns_until_the_code_is_fixed(restart, caplog):
    start_waiting(restart(SHOP)["ann"].place)
    restart(RENAMED)
    restart(RENAMED)
    restart(RAISED)
    assert len(findings(caplog)) == 2


def test_only_an_edit_causes_a_replay(restart, caplog):
    start_waiting(restart(SHOP)["ann"].place)
    restart(SHOP)
    assert restart.trace == []
    restart(RAISED)
    assert restart.trace == ["place"]
    assert "orders" not in caplog.text


def test_a_small_sample_still_covers_a_rare_workflow(restart, caplog, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.checking.spot_check.MAX_REPLAYS", 3)
    orders = restart(SHOP)
    for key in range(9):
        start_waiting(orders[key].place if key == 4 else orders[key].browse)
    restart(RENAMED)
    assert restart.trace.count("browse") == 2
    assert "orders[4].place" in findings(caplog)[0]


def test_a_renamed_workflow_and_a_renamed_scheduled_method_warn(restart, caplog):
    orders = restart(SHOP)
    start_waiting(orders["ann"].place)
    orders["bob"].schedule()
    restart(SHOP.replace("remind", "nudge").replace("place", "submit"))
    about_run, about_timer = findings(caplog)
    assert "orders['ann'].place" in about_run
    assert "orders['bob']" in about_timer and "no method remind" in about_timer


def test_the_check_prevents_an_effect_and_releases_its_lock(restart, caplog, tmp_path):
    start_waiting(restart(SHOP)["ann"].place)
    effect = f"with lock: trace.append(lock); subprocess.run(['touch', '{tmp_path}/mail'])"
    text = SHOP.replace('trace.append("place")', effect)
    restart(f"{text}\nimport threading\nlock = threading.Lock()")
    assert "starts a process" in caplog.text
    assert not (tmp_path / "mail").exists()
    until(lambda: not restart.trace[0].locked())


def test_the_check_does_not_stop_at_a_breakpoint(restart, monkeypatch):
    stops = []
    monkeypatch.setattr("sys.breakpointhook", lambda: stops.append(True))
    start_waiting(restart(SHOP)["ann"].place)
    restart(SHOP.replace('trace.append("place")', "breakpoint()"))
    assert not stops


def test_undoing_an_edit_names_the_withdrawn_migration(restart, caplog):
    orders = restart(SHOP)
    orders["idle"].remind()
    orders["busy"].remind()
    restart(RAISED, migrate=True)["busy"].remind()
    restart(SHOP)
    assert "withdraws the migration double" in caplog.text

    orders = restart(SHOP, migrate=True)  # as the warning advises
    assert orders["idle"].read() == orders["busy"].read() == (2, 10)


def test_redoing_an_edit_names_the_reactivated_migration(restart, caplog):
    restart(SHOP)
    restart(RAISED, migrate=True)
    restart(SHOP, downgrade=True)
    assert "double" not in caplog.text
    restart(RAISED)
    assert "reactivates the migration double" in caplog.text


def test_a_migration_that_is_still_passed_causes_no_warning(restart, caplog):
    restart(SHOP)
    restart(RAISED, migrate=True)
    restart(SHOP, migrate=True)
    assert "double" not in caplog.text
