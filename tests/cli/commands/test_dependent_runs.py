"""Commands and handlers respect the family and the version of a run."""

import json
import sys
from contextlib import nullcontext
from datetime import timedelta
from textwrap import indent
from types import ModuleType
from unittest.mock import AsyncMock

import pytest

import paxos_ray
from paxos_ray import Limit
from paxos_ray.cli.commands import run_filters
from paxos_ray.durable.status import alarms_of
from paxos_ray.durable.workflows.client.run_requests import RunRequests
from paxos_ray.island import bulk
from paxos_ray.machines.actors.runs import timer_runs
from paxos_ray.machines.level import LEVEL, Feature
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]

MINUTE = timedelta(minutes=1)

SOURCE = """
import asyncio, time, paxos_ray
from paxos_ray import context, step, workflow

def note(text):
    from tests.durable import outside
    if text in outside.faults:
        raise ValueError(text)
    outside.notes.append(text)

def hold(name):
    from tests.durable import outside
    outside.hold(name)

def price():
    return 50 * {unit}

def charge(amount):
    from tests.durable import outside
    if "declined" in outside.faults:
        raise ValueError("declined")
    note(amount / {unit})

def poll(run):
    while not (status := run.status()).has_ended:
        time.sleep(0.01)
    if status.error:
        raise ValueError(status.error)

def in_pool(function, *args):
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor() as pool:
        pool.submit(function, *args).result()

def read_history(run):
    list(run.follow())
    raise ValueError(run.history().status.error)

def go():
    return context().receive("go")

class Shop:
    def touch(self):
        self.is_touched = True

    def schedule(self):
        context().every(600_000, self.pay)

    @workflow(pinned=True)
    async def order(self):
        other = context().actors[context().key + "'s child"]
{order}

    @workflow(pinned=True, on_failure={handler!r})
    async def pay(self, delay_s=0):
        amount = await step(price)
        await asyncio.sleep(delay_s)
        await step(charge, amount)

    @workflow
    async def wait(self):
        await go()

    @workflow
    async def check_out(self):
        payment = context().actors["card"].pay.start()
        await asyncio.sleep(1)
        await step(note, "declined")
        await step(payment.result)

    @workflow
    async def deleting(self, run, error):
        await step(run.delete)

    def at_once(self, run, error):
        from tests.durable import outside
        outside.faults.clear()
        run.retry()

    def by_timer(self, run, error):
        context().after(60_000, self.once, run, error)

    @workflow
    async def delegate(self, waits=False):
        run = context().actors["grandchild"].pay.start()
        if waits:
            await step(run.result)
        return run

    def once(self, run, error):
        if getattr(self, "retried", None) != run.id:
            self.retried = run.id
            run.retry()

    @workflow
    async def later(self, run, error):
        self.handled_by = {unit}
        await asyncio.sleep(60)
        run.retry()

    @workflow
    async def in_step(self, run, error):
        await asyncio.sleep(60)
        await step(run.retry, from_step="charge")

    @workflow
    async def broken(self, run, error):
        raise ValueError("broken")
"""

WAITS = [
    "step(other.pay)",
    "step(other.pay.start().result)",
    "step(other.pay.start(1).result)",
    "step.options(detached=True)(other.pay.start().result)",
    "step(poll, other.pay.start())",
    "step(read_history, other.pay.start())",
    "step(in_pool, other.pay.start().result)",
    "step(in_pool, poll, await step(other.pay.start))",
]


def invoicing(wait=WAITS[0]):
    return f"try: await {wait}\nexcept ValueError: await step(note, 'invoice')"


@pytest.fixture
def deploy(shop, monkeypatch):
    def deploy(order="pass", handler=None, unit=1, **options):
        module = ModuleType("payments")
        monkeypatch.setitem(sys.modules, "payments", module)
        exec(SOURCE.format(order=indent(order, 8 * " "), handler=handler, unit=unit), vars(module))
        return shop.actors("orders", module.Shop, hosts=1, **options)

    outside.faults.add("declined")
    yield deploy
    outside.reset()


@pytest.fixture
def command(program):
    return lambda verb, *words: program("runs", verb, "shop", "orders", *words)


def alarms(shop):
    summary = shop._server.query("orders", "actors.summary")
    return [alarm.text for alarm in alarms_of("shop", "orders", summary, 1.0)]


def states(orders):
    return sorted((run.method, run.state) for run in orders.runs())


# -- retries --------------------------------------------------------------------------------------


@pytest.mark.parametrize("wait", WAITS)
def test_only_its_name_retries_a_child_whose_error_was_caught(shop, deploy, command, wait):
    run = deploy(invoicing(wait))["a"].order.start()
    shop.advance(1_000)
    run.result(SOON_S)
    outside.faults.clear()
    restore(shop)
    result = command("retry", "--state", "failed", "--yes")
    shop.advance(0)
    assert (outside.notes, alarms(shop)) == (["invoice"], [])
    assert (result.code, "Skipped 1 run: its parent has got its error" in result.err) == (0, True)
    (child,) = run.children()
    assert "its parent has got its error" in command("show", child.key, child.id).out
    command("retry", child.key, child.id)
    child.result(SOON_S)


def test_the_alarm_and_a_filter_keep_the_failures_that_no_parent_received(shop, deploy, command):
    orders = deploy("other.pay.start()\n" + invoicing())
    orders["a"].order()
    (alarm,) = alarms(shop)
    assert orders.runs("failed")[1].id in alarm and "latest of" not in alarm
    outside.faults.clear()
    result = json.loads(command("retry", "--state", "failed", "--yes", "--json").out)
    assert (result["done"], result["left"]) == (1, {"error_delivered": 1})


@pytest.mark.parametrize("handler", ["later", "in_step"])
@pytest.mark.parametrize(
    "wait",
    [
        "step(other.pay)",
        "asyncio.wait_for(step(other.pay, 2), 1)",
        "asyncio.wait_for(step(other.pay.start(2).result), 1)",
    ],
)
def test_no_handler_lets_a_payment_follow_its_undo(shop, deploy, handler, wait):
    order = f"try: await {wait}\nexcept Exception: await step.options(undo=True)(note, 'undo')"
    orders = deploy(order, handler)
    run = orders["a"].order.start()
    shop.advance(3_000)
    run.result(SOON_S)
    outside.faults.clear()
    shop.advance(MINUTE)
    assert outside.notes == ["undo"]
    assert (handler, "completed") in states(orders)


def test_no_grandchild_pays_after_the_invoice(shop, deploy, command):
    deploy(invoicing("step(other.check_out)"), "later")["a"].order.start()
    shop.advance(1_000)
    outside.faults.clear()
    shop.advance(MINUTE)
    result = command("retry", "--state", "failed", "--yes")
    shop.advance(0)
    assert outside.notes == ["invoice"]
    assert "Skipped 1 run: its work was given up" in result.err


def test_a_retried_order_retries_its_grandchild(shop, deploy, command):
    run = deploy("await step(other.check_out)")["a"].order.start()
    shop.advance(1_000)
    outside.faults.clear()
    command("retry", "--state", "failed", "--yes")
    run.result(SOON_S)
    assert outside.notes.count(50) == 1


def test_a_filter_does_not_pay_for_a_cancelled_order(shop, deploy, command):
    run = deploy("other.pay.start()\nawait go()")["a"].order.options(tenant="acme").start()
    shop.advance(0)
    command("cancel", "--tenant", "acme", "--yes")
    reaches(run, "cancelled")
    result = json.loads(command("retry", "--state", "failed", "--yes", "--json").out)
    assert (result["done"], result["left"]) == (0, {"given_up": 1})


@pytest.mark.parametrize("detached", [False, True])
def test_the_attempts_of_an_undo_retry_a_child_of_the_method(shop, deploy, detached):
    undo = f"step.options(undo=True, attempts=3, pause_s=10, detached={detached})"
    run = deploy(f"await {undo}(other.pay.start().result)")["a"].order.start()
    shop.advance(0)
    outside.faults.clear()
    shop.advance(MINUTE)
    run.result(SOON_S)


def test_a_filter_leaves_the_children_that_failed_before_the_upgrade(
    shop, deploy, command, monkeypatch
):
    with monkeypatch.context() as before_upgrade:
        before_upgrade.setattr(Feature, "DEPENDENT_RUNS", LEVEL + 1)
        # At that level, a step did not tell the store that it had received a child's error.
        before_upgrade.setattr(RunRequests, "_take_error", AsyncMock(return_value=False))
        orders = deploy(invoicing())
        orders["a"].order()
        alone = orders["b"].pay.start()
        reaches(alone, "failed")
    orders["c"].order()
    assert "2 failed runs" in alarms(shop)[0]
    outside.faults.clear()
    result = json.loads(command("retry", "--state", "failed", "--yes", "--json").out)
    alone.result(SOON_S)
    assert result["left"] == {"error_delivered": 1, "failed_before_upgrade": 1}


def test_the_timer_of_a_handler_is_part_of_that_handler(shop, deploy):
    orders = deploy(invoicing(), "by_timer")
    orders["a"].order()
    reaches(orders["b"].pay.start(), "failed")
    outside.faults.clear()
    shop.advance(2 * MINUTE)
    assert outside.notes == ["invoice", 50]


@pytest.mark.parametrize("child", ["pay", "delegate"])
@pytest.mark.parametrize("end", ["await step.options(undo=True)(str)", "await go()"])
def test_work_stays_given_up_when_its_ancestors_are_gone(shop, deploy, command, child, end):
    orders = deploy(f"other.{child}.start()\nawait asyncio.sleep(1)\n{end}")
    run = orders["a"].order.start()
    shop.advance(1_000)
    run.cancel()
    shop.advance(timedelta(days=2))
    restore(shop)
    assert states(orders) == [("pay", "failed")]
    result = json.loads(command("retry", "--state", "failed", "--yes", "--json").out)
    assert result["left"] == {"given_up": 1}
    command("delete", "--state", "failed", "--yes")
    assert not shop._server._replica._objects._machines["orders"]._tables.given_up


@pytest.mark.parametrize(
    "order",
    [
        "try: await go()\nfinally: other.pay.start()",
        "await step.options(undo=True)(str)\nother.pay.start()",
    ],
)
def test_a_later_child_is_not_given_up(shop, deploy, order):
    run = deploy(order, "later")["a"].order.start()
    shop.advance(0)
    run.cancel()
    shop.advance(0)
    outside.faults.clear()
    shop.advance(MINUTE)
    assert outside.notes == [50]


def test_a_cancelled_child_is_retried_with_its_parent_but_not_by_attempts(shop, deploy):
    run = deploy("await step.options(attempts=3, pause_s=10)(other.pay)")["a"].order.start()
    shop.advance(0)
    run.children()[0].cancel()
    outside.faults.clear()
    shop.advance(MINUTE)
    assert (run.status().state, outside.notes) == ("failed", [])
    run.retry()
    run.result(SOON_S)


# -- versions -------------------------------------------------------------------------------------


@pytest.mark.parametrize("handler", ["at_once", "later", "in_step"])
@pytest.mark.parametrize("release_ms", [0, 30_000])
def test_a_handler_keeps_the_version(shop, deploy, handler, release_ms):
    run = deploy(handler=handler)["a"].pay.start(1)
    shop.advance(release_ms)
    orders = deploy(handler=handler, unit=100)
    shop.advance(1_000)
    outside.faults.clear()
    shop.kill_hosts()
    restore(shop)
    shop.advance(MINUTE)
    run.result(SOON_S)
    assert outside.notes == [50]
    assert {each.version for each in orders.runs()} == {1}
    assert orders.status().versions == {}


def test_the_attempts_of_a_parent_keep_the_version(shop, deploy):
    run = deploy("await step.options(attempts=3, pause_s=10)(other.pay)")["a"].order.start()
    shop.advance(0)
    deploy(unit=100)
    outside.faults.clear()
    shop.advance(MINUTE)
    run.result(SOON_S)
    assert outside.notes == [50]


@pytest.mark.parametrize("keeps", [False, True])
@pytest.mark.parametrize("choice", [("a", "r"), ("--state", "failed", "--yes")])
def test_a_person_chooses_the_version_also_for_the_children(deploy, command, keeps, choice):
    run = deploy("await step(other.pay)")["a"].order.options(run_id="r").start()
    reaches(run, "failed")
    deploy("await step(other.pay)", unit=100)
    outside.faults.clear()
    result = command("retry", *choice, *["--keep-version"] * keeps)
    run.result(SOON_S)
    assert outside.notes == [50 if keeps else 0.5]
    assert ("--keep-version" in result.err) != keeps


def test_a_retry_does_not_move_a_child_to_a_later_release(shop, deploy):
    order = "child = other.pay.start()\nawait step(note, 'declined')\n"
    order += "await go()\nawait step(child.result)"
    run = deploy(order)["a"].order.start()
    shop.advance(0)
    outside.faults.clear()
    run.retry()
    shop.advance(0)
    deploy(order, unit=100)
    restore(shop)
    run.signal("go")
    run.result(SOON_S)
    assert outside.notes[-1] == 50


def test_keep_version_is_recommended_only_where_a_run_can_move(shop, deploy, command):
    reaches(deploy()["a"].pay.start(), "failed")
    assert "--keep-version" not in alarms(shop)[0] + command("retry", "--state", "failed").err
    deploy(unit=100)
    assert "--keep-version" in alarms(shop)[0]
    assert "1 run may move" in command("retry", "--state", "failed").err


def test_a_handler_takes_the_current_code_if_that_has_changed_its_actor(shop, deploy):
    deploy(handler="later")["a"].pay.start(1)
    shop.advance(0)
    orders = deploy(handler="later", unit=100)
    orders["a"].touch.send()
    shop.advance(1_000)
    (handler,) = orders.runs(method="later")
    assert (handler.state, handler.version) == ("waiting", 2)
    outside.faults.clear()
    shop.advance(MINUTE)
    assert outside.notes == []


# -- handlers -------------------------------------------------------------------------------------


def test_a_handler_neither_waits_for_a_rate_nor_uses_it(shop, deploy):
    daily = Limit(rate=1, period_s=86_400)
    orders = deploy(handler="later", max_runs=Limit(rate=9, period_s=86_400, each_tenant=daily))
    orders["a"].pay.options(tenant="acme").start()
    shop.advance(0)
    assert ("later", "waiting") in states(orders)
    assert orders.status().limits["max_runs"].in_period == 1


@pytest.mark.parametrize(("handler", "kept"), [("once", 3), ("broken", 6)])
def test_a_handler_does_not_lift_the_bound_of_a_schedule(shop, deploy, monkeypatch, handler, kept):
    monkeypatch.setattr(timer_runs, "MAX_FAILED_OF_TIMER", 3)
    orders = deploy(handler=handler)
    orders["a"].schedule()
    for _ in range(5):
        shop.advance(10 * MINUTE)
        restore(shop)
    assert len(orders.runs("failed")) == kept


# -- deletions ------------------------------------------------------------------------------------


def test_a_child_stays_while_its_parent_can_ask_for_it(shop, deploy, command):
    outside.faults.clear()
    run = deploy("child = other.pay.start()\nawait go()\nawait step(child.result)")[
        "a"
    ].order.start()
    shop.advance(0)
    result = command("delete", "--state", "completed", "--yes")
    assert "Skipped 1 run: another run can still ask for it" in result.err
    with pytest.raises(paxos_ray.WrongRunState, match="force"):
        run.children()[0].delete()
    run.signal("go")
    run.result(SOON_S)
    assert "Deleted 2 runs" in command("delete", "--state", "completed", "--yes").err


SHIPPING = "await step(lambda: (other.pay.start().result(), note('shipped')))"


@pytest.mark.parametrize(
    "order",
    [
        SHIPPING,
        "await step(lambda: (other.pay.options(idempotency_key='k')(), note('shipped')))",
        "run = await step(other.delegate, 1)\nawait step(lambda: (run.result(), note('shipped')))",
        "run = await step(other.delegate)\nawait step(lambda: (run.result(), note('shipped')))",
    ],
)
def test_a_retried_order_does_not_pay_again_after_a_deletion(deploy, command, order):
    outside.faults ^= {"declined", "shipped"}
    run = deploy(order)["a"].order.start()
    reaches(run, "failed")
    command("delete", "--state", "completed", "--yes")
    outside.faults.clear()
    run.retry()
    run.result(SOON_S)
    assert outside.notes == [50, "shipped"]


def test_one_command_deletes_a_failed_family(deploy, command):
    reaches(deploy(SHIPPING)["a"].order.start(), "failed")
    assert "Deleted 2 runs." in command("delete", "--state", "failed", "--yes").err


def test_force_deletes_a_child_that_is_retained(deploy, command):
    run = deploy(SHIPPING)["a"].order.start()
    reaches(run, "failed")
    (child,) = run.children()
    assert command("delete", child.key, child.id).code == 4
    assert command("delete", "--state", "failed", "--force", "--yes").code == 2
    assert command("delete", child.key, child.id, "--force").code == 0
    assert run.children() == []


def test_a_parent_can_delete_its_own_child(deploy):
    outside.faults.clear()
    orders = deploy("child = other.pay.start()\nawait step(child.result)\nawait step(child.delete)")
    orders["a"].order()
    assert states(orders) == [("order", "completed")]


def test_the_step_of_a_handler_deletes_a_child_once_it_is_free(shop, deploy):
    orders = deploy("other.pay.start()\nawait go()", "deleting")
    run = orders["a"].order.start()
    shop.advance(0)
    assert states(orders) == [("deleting", "completed"), ("order", "waiting"), ("pay", "failed")]
    run.signal("go")
    shop.advance(1_000)
    assert orders.runs("failed") == []


def test_a_filter_leaves_a_run_to_its_handler(shop, deploy, command):
    deploy(handler="later")["a"].pay.start()
    shop.advance(0)
    result = json.loads(command("delete", "--state", "failed", "--yes", "--json").out)
    assert result["left"] == {"handler_pending": 1}


# -- cancellations --------------------------------------------------------------------------------

CLEANING_UP = """
try: await step(other.order if len(context().key) < 5 else other.wait)
except asyncio.CancelledError:
    await step(note, "cleanup")
    raise
"""


def test_parents_are_cancelled_first(shop, deploy, command, monkeypatch):
    monkeypatch.setattr(bulk, "display", lambda *_: nullcontext(lambda _: shop.advance(0)))
    monkeypatch.setattr(bulk, "RUNS_AT_ONCE", 1)
    orders = deploy(CLEANING_UP)
    for key in "ab":
        orders[key].order.options(tenant="acme").start()
    shop.advance(0)
    assert "Cancelled 6 runs." in command("cancel", "--tenant", "acme", "--yes").err
    until(lambda: len(orders.runs("cancelled")) == 6)
    assert outside.notes == ["cleanup"] * 4


def test_a_child_waits_until_its_parent_received_the_cancellation(shop, deploy, command):
    orders = deploy(
        "child = other.wait.start()\nawait go()\nhold('busy')\nawait step(child.result)"
    )
    run = orders["a"].order.options(tenant="acme").start()
    shop.advance(0)
    run.signal("go")
    outside.wait("busy")
    result = command("cancel", "--tenant", "acme", "--yes", "--timeout", 2)
    assert (result.code, run.children()[0].status().state) == (5, "waiting")
    outside.release("busy")
    assert command("cancel", "--tenant", "acme", "--yes").code == 0
    until(lambda: len(orders.runs("cancelled")) == 2)


def test_a_cancellation_reaches_a_run_that_its_handler_would_retry(shop, deploy, command):
    deploy(handler="later")["a"].pay.options(tags={"job": "1"}).start()
    shop.advance(0)
    assert "Cancelled 1 run." in command("cancel", "--tag", "job=1", "--yes").err
    outside.faults.clear()
    shop.advance(MINUTE)
    assert "Skipped 1 run: it was cancelled" in command("retry", "--state", "failed", "--yes").err
    assert "0 runs match" in command("cancel", "--tag", "job=1", "--yes").err
    assert outside.notes == []


def test_a_cancellation_reaches_a_child_that_came_after_the_count(
    shop, deploy, command, monkeypatch
):
    orders = deploy("await go()\nawait step(other.wait)")
    run = orders["a"].order.options(tenant="acme").start()
    monkeypatch.setattr(run_filters, "can_ask", lambda: True)
    monkeypatch.setattr(run_filters, "confirm", lambda _: (run.signal("go"), shop.advance(0)))
    assert "Cancelled 2 runs." in command("cancel", "--tenant", "acme").err
    until(lambda: len(orders.runs("cancelled")) == 2)


@pytest.mark.parametrize(
    "order",
    [
        "try: await go()\nfinally: await step(other.wait)",
        "await step.options(undo=True)(other.wait)",
    ],
)
def test_a_cancellation_spares_the_children_that_clean_up(shop, deploy, command, order):
    orders = deploy(order)
    orders["a"].order.options(tenant="acme").start()
    for _ in range(2):
        shop.advance(0)
        result = json.loads(command("cancel", "--tenant", "acme", "--yes", "--json").out)
    shop.advance(0)
    assert states(orders) == [("order", "running"), ("wait", "waiting")]
    assert result["left"] == {"cleaning_up": 1}
