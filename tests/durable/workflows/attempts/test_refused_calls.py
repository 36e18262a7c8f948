"""A step that repeats a refused call, and then runs again, applies it once."""

import asyncio
from contextlib import suppress

import pytest

from paxos_ray import QueueFull, TimedOut, TooManyMessages, UnknownRun, context
from paxos_ray.durable.workflows import journal
from paxos_ray.machines.actors.store import ActorStore
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.workflows.attempts.rerun_steps import (
    Declined,
    account,
    fail_once,
    hold_once,
    is_first,
)
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


def withdraw(end, between=lambda: None):
    try:
        account().withdraw(100)
    except Declined:
        account().deposit(500)
        between()
        account().withdraw(100)
    end()


def test_a_killed_step_withdraws_once(steps):
    steps.killed(withdraw, hold_once).result(SOON_S)
    assert steps.account.balance() == 400


def withdraw_and_deposit(pause_in_handler):
    if pause_in_handler:
        withdraw(lambda: None, between=hold_once)
    else:
        withdraw(hold_once)
    account().deposit(500)


@pytest.mark.parametrize("pause_in_handler", [False, True])
def test_a_call_that_equals_the_fix_is_not_taken_for_it(steps, pause_in_handler):
    steps.killed(withdraw_and_deposit, pause_in_handler).result(SOON_S)
    assert steps.account.balance() == 900


def fail_between_the_fix_and_the_call():
    try:
        account().withdraw(100)
    except Declined:
        account().deposit(100)
    else:
        return
    fail_once()
    account().withdraw(100)
    account().deposit(100)


def test_a_refusal_is_replayed_after_a_failure_that_followed_its_fix(host_steps):
    host_steps.run(fail_between_the_fix_and_the_call)
    assert host_steps.account.balance() == 100


def wait_for_funds():
    from tests.durable import outside

    busy = context().island.counter("busy")
    busy.increment()
    try:
        account().withdraw(100)
    except Declined:
        context().island.counter("refusals").increment()
        outside.hold("refused")
        raise
    finally:
        busy.increment(-1)


def test_a_refusal_that_ended_an_attempt_is_not_replayed(host_steps):
    run = host_steps.start(wait_for_funds)
    outside.wait("refused")
    host_steps.account.deposit(100)
    outside.release("refused")
    run.result(SOON_S)
    assert (host_steps.account.balance(), host_steps.island.counter("busy").value()) == (0, 0)


def test_a_run_from_an_earlier_release_keeps_its_numbering(host_steps, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", 4)
    host_steps.run(withdraw, fail_once)
    assert host_steps.account.balance() == 300


def test_the_repeated_call_has_a_new_call_id(host_steps):
    host_steps.run(withdraw, fail_once)
    refused, applied = outside.notes
    assert refused != applied


def jobs():
    return context().island.queue("jobs")


def add_to_a_full_queue(how):
    add = {"offer": jobs().offer, "put": lambda job: jobs().put(job, timeout_s=0.3)}[how]
    try:
        add("job")
    except QueueFull, TimedOut:
        jobs().resize(None)
        add("job")
    fail_once()


@pytest.mark.parametrize("how", ["offer", "put"])
def test_an_item_is_added_once_after_the_queue_was_full(island, host_steps, how):
    island.queue("jobs", limit=1).put("first")
    host_steps.run(add_to_a_full_queue, how)
    assert island.queue("jobs").size() == 2


async def put_equal_items():
    waiting = [asyncio.ensure_future(jobs().put_async("job"))]
    await asyncio.sleep(0)  # lets the task send the item
    await jobs().size.remote()  # by now, the queue has refused the first item
    waiting.append(asyncio.ensure_future(jobs().put_async("job")))
    await jobs().resize.remote(None)
    await asyncio.gather(*waiting)
    fail_once()


def test_a_put_that_waits_for_capacity_keeps_its_number(island, host_steps):
    island.queue("jobs", limit=1).put("first")
    host_steps.run(put_equal_items)
    assert island.queue("jobs").size() == 3


def withdraw_concurrently():
    account().deposit(100)
    responses = [account().withdraw.remote(100) for _ in range(3)]
    for response in responses:
        try:
            response.result()
        except Declined:
            account().deposit(1_000)
            account().withdraw(100)
    fail_once()


def test_concurrent_equal_calls_reuse_each_refused_number(host_steps):
    host_steps.run(withdraw_concurrently)
    assert host_steps.account.balance() == 1_800


def withdraw_after_a_checkpoint(reads):
    if not (reads and context().last_checkpoint):
        with suppress(Declined):
            account().withdraw(100)
            return
        account().deposit(500)
        context().checkpoint("topped up")
    account().withdraw(100)
    fail_once()


@pytest.mark.parametrize("reads", [True, False])
def test_a_checkpoint_lies_between_the_refusal_and_the_repetition(steps, reads):
    steps.run(withdraw_after_a_checkpoint, reads)
    assert steps.account.balance() == 400


def time_out_and_repeat():
    from tests.durable import outside

    with suppress(TimedOut):
        account().deposit_slowly(100, timeout_s=0.01)
    response = account().deposit_slowly.remote(100)
    outside.release("deposit")
    response.result()


def test_a_timeout_does_not_free_a_number(host_steps):
    host_steps.run(time_out_and_repeat)
    assert host_steps.account.balance() == 200


def notify_a_missing_run(how):
    run = context().island.actors("accounts").run("ann", "counting")
    try:
        getattr(run, how)("tick", 1)
    except UnknownRun:
        method = account().count_signals if how == "signal" else account().count_requests
        method.options(run_id="counting").start()
        getattr(run, how)("tick", 1)
    fail_once()
    return run


def test_a_signal_is_sent_once(host_steps):
    run = host_steps.run(notify_a_missing_run, "signal")
    run.signal("tick", 0)
    assert run.result(SOON_S) == 1


def test_a_request_is_sent_once(host_steps):
    assert host_steps.run(notify_a_missing_run, "ask").ask("tick", 0) == 1


def start_until_accepted():
    from tests.durable import outside

    if is_first():
        outside.faults.add("full")
    try:
        run = account().transfer.start(100)
    except TooManyMessages:
        outside.faults.clear()
        run = account().transfer.start(100)
    run.result()
    fail_once()


def test_a_run_is_started_once(host_steps, monkeypatch):
    check = ActorStore._check_room

    def check_or_refuse(*args, **kwargs):
        if outside.faults:
            raise TooManyMessages("full")
        return check(*args, **kwargs)

    monkeypatch.setattr(ActorStore, "_check_room", check_or_refuse)
    host_steps.run(start_until_accepted)
    assert host_steps.account.balance() == 100


def fail_with_a_child():
    with suppress(Declined):
        account().withdraw(100)
    try:
        account().fail.start().result()
    except Declined:
        account().withdraw.remote(100)
        raise


def test_a_call_with_a_reused_number_counts_as_a_response_to_a_failed_child(host_steps):
    with pytest.raises(Declined) as raised:
        host_steps.run(fail_with_a_child, attempts=1)
    assert "made further calls" in "".join(raised.value.__notes__)
