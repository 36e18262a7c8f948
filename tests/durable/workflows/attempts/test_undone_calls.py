"""A step does not succeed by skipping a call that an earlier attempt undid."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context

import pytest

from paxos_ray import IdempotencyConflict, context
from paxos_ray.durable.workflows import journal
from tests.durable.runs import ignores_unheard_errors
from tests.durable.workflows.attempts.rerun_steps import (
    Declined,
    account,
    fail_once,
    hold_once,
    is_first,
)
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


def counter(name="paid"):
    return context().island.counter(name)


def in_thread(function, *args):
    with ThreadPoolExecutor() as pool:
        return pool.submit(copy_context().run, function, *args).result()


PAYMENTS = {
    "actor": lambda cents: account().deposit(cents),
    "message": lambda cents: account().deposit.send(cents),
    "start": lambda cents: account().transfer.start(cents).result(),
    "counter": lambda cents: counter().increment(cents),
    "queue": lambda cents: context().island.queue("payments").put(cents),
    "thread": lambda cents: in_thread(counter().increment, cents),
}


def order(how="actor"):
    PAYMENTS[how](100)
    try:
        fail_once()
    except Declined:
        PAYMENTS[how](-100)
        raise
    return "shipped"


async def async_order():
    await account().deposit.remote(100)
    try:
        fail_once()
    except Declined:
        await account().deposit.remote(-100)
        raise


async def order_with_threads():
    await asyncio.to_thread(account().deposit, 100)
    try:
        fail_once()
    except Declined:
        await asyncio.to_thread(account().deposit, -100)
        raise


def order_as_fallback():
    try:
        raise ConnectionError
    except ConnectionError:
        order()


def order_with_another_error():
    try:
        order()
    except Declined:
        raise ValueError("not shipped") from None


def order_with_a_saved_error():
    try:
        order()
    except Declined as error:
        saved = error
    else:
        return
    counter("failures").increment()
    raise saved


def test_the_error_names_both_calls_and_new_keys_resolve_it(steps):
    run = steps.start(order)
    with pytest.raises(IdempotencyConflict) as raised:
        run.result(SOON_S)
    assert str(raised.value).count("accounts.deposit") >= 2
    assert "new_keys=True" in str(raised.value)
    assert steps.account.balance() == 0
    run.retry()
    with pytest.raises(IdempotencyConflict):
        run.result(SOON_S)
    run.retry(from_step="order", new_keys=True)
    assert run.result(SOON_S) == "shipped"
    assert steps.account.balance() == 100


@pytest.mark.parametrize("how", PAYMENTS)
def test_each_kind_of_write_counts(host_steps, how):
    with pytest.raises(IdempotencyConflict):
        host_steps.run(order, how)


@pytest.mark.parametrize(
    "function",
    [
        async_order,
        order_with_threads,
        order_as_fallback,
        order_with_another_error,
        order_with_a_saved_error,
    ],
)
def test_each_kind_of_handler_counts(steps, function):
    with pytest.raises(IdempotencyConflict):
        steps.run(function)


def test_another_host_finds_the_conflict_after_a_retry_of_the_run(island, steps):
    run = steps.start(order, attempts=1)
    until(lambda: run.status().state == "failed")
    island.kill_hosts()
    run.retry()
    with pytest.raises(IdempotencyConflict):
        run.result(SOON_S)


def order_until_killed():
    try:
        order()
    except Declined:
        hold_once()
        raise


def test_an_attempt_is_killed_right_after_its_refund(steps):
    with pytest.raises(IdempotencyConflict):
        steps.killed(order_until_killed).result(SOON_S)


def test_a_run_from_an_earlier_release_is_not_refused(host_steps, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", 4)
    assert host_steps.run(order) == "shipped"


def count_errors_elsewhere():
    counter().increment()
    for tries_left in (2, 1, 0):
        try:
            if is_first() or tries_left == 2:
                raise Declined
            return
        except Declined:
            counter("errors").increment()
            if not tries_left:
                raise


def decrement_a_gauge():
    counter("running").increment()
    try:
        counter().increment()
        fail_once()
    finally:
        counter("running").increment(-1)


def overwrite_a_status():
    status = context().island.map("status")
    status.increment("orders")
    counter().increment()
    counter("gauge").increment()
    try:
        fail_once()
    except Declined:
        status.put("last", "failed")
        counter("gauge").set(0)
        raise


def use_explicit_keys():
    counter().increment()
    try:
        fail_once()
    except Declined:
        counter().increment.options(idempotency_key="nothing")(0)
        raise


def handle_an_earlier_error():
    counter().increment()
    try:
        fail_once()
    except Declined:
        counter().increment(0)
    if is_first():
        raise ConnectionError


def change_the_order():
    for amount in (3, -2) if is_first() else (-2, 3):
        counter().increment(amount)
    fail_once()


def resume_from_a_checkpoint():
    for number in range(context().last_checkpoint or 0, 2):
        try:
            if number:
                fail_once()
        except Declined:
            counter().increment(0)
            raise
        counter().increment(2 if number else -1)
        context().checkpoint(number + 1)


@pytest.mark.parametrize(
    "function",
    [
        count_errors_elsewhere,
        decrement_a_gauge,
        overwrite_a_status,
        use_explicit_keys,
        handle_an_earlier_error,
        change_the_order,
        resume_from_a_checkpoint,
    ],
)
def test_a_step_that_undoes_nothing_succeeds(island, steps, function):
    steps.run(function)
    assert (island.counter("paid").value(), island.counter("running").value()) == (1, 0)


def top_up_until_killed():
    account().deposit(50)
    try:
        account().withdraw(100)
    except Declined:
        account().deposit(500)
        account().withdraw(100)
        hold_once()


def test_a_handler_that_repeats_the_refused_call_has_undone_nothing(steps):
    steps.killed(top_up_until_killed).result(SOON_S)
    assert steps.account.balance() == 450


def refund_in_vain():
    account().deposit(100)
    try:
        fail_once()
    except Declined:
        account().withdraw(500)


def test_a_refused_call_has_undone_nothing(host_steps):
    host_steps.run(refund_in_vain)
    assert host_steps.account.balance() == 100


def continue_until_killed():
    counter().increment()
    with suppress(Declined):
        try:
            fail_once()
        except Declined:
            counter().increment(0)
            raise
    counter("shipped").increment()
    hold_once()


def test_an_attempt_is_killed_after_it_continued_past_an_error(island, steps):
    steps.killed(continue_until_killed).result(SOON_S)
    assert island.counter("paid").value() == 1
