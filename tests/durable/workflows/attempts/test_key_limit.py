"""Past the limit of keys, a step continues, and only a rerun that could double a call fails."""

import pytest

from paxos_ray import IdempotencyConflict, TooLarge, context
from paxos_ray.durable.workflow_contexts import checkpoints, key_limit
from paxos_ray.durable.workflows import journal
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


@pytest.fixture
def few_keys(monkeypatch):
    monkeypatch.setattr(key_limit, "MAX_KEYS", 3)


def offer(numbers):
    jobs = context().island.queue("jobs")
    for response in [jobs.offer.remote(number) for number in numbers]:
        response.result()


def offer_until_killed(count):
    offer(range(count))
    hold_once()


def test_a_killed_step_queues_no_item_twice(island, steps, few_keys):
    run = steps.killed(offer_until_killed, 5)
    with pytest.raises(TooLarge, match="new_keys=True"):
        run.result(SOON_S)
    assert island.queue("jobs").size() == 5


@pytest.mark.slow
def test_the_real_limit(island, host_steps):
    with pytest.raises(TooLarge):
        host_steps.killed(offer_until_killed, 10_050).result(SOON_S)
    assert island.queue("jobs").size() == 10_050


def make_many_calls():
    for number in range(5):
        account().deposit(1)
        context().island.queue("jobs").put(number)
        context().island.counter("calls").increment()


def test_a_first_attempt_continues(island, host_steps, few_keys, caplog):
    host_steps.run(make_many_calls)
    assert host_steps.account.balance() == island.queue("jobs").size() == 5
    assert island.counter("calls").value() == 5
    assert not caplog.messages


def offer_by_attempt(first, second):
    offer(first if is_first() else second)
    fail_once()


@pytest.mark.parametrize(
    ("first", "second"), [("ab", "abcde"), ("ab", "edcba"), ("abcde", "cba")], ids=str
)
def test_a_rerun_that_doubles_nothing_succeeds(island, host_steps, few_keys, first, second):
    host_steps.run(offer_by_attempt, first, second)
    assert island.queue("jobs").size() == 5


def test_a_rerun_in_another_order_doubles_nothing(island, host_steps, few_keys):
    with pytest.raises(TooLarge):
        host_steps.run(offer_by_attempt, "abcde", "edcba")
    assert island.queue("jobs").size() == 5


def overwrite(counted_key):
    island = context().island
    stock = island.map("stock")
    for number in range(5):
        stock.put(str(number), 0)
        island.counter("gauge").set(number)
        island.set("seen").add(number)
    stock.increment(counted_key)
    fail_once()


def test_overwrites_never_count(island, steps, few_keys):
    steps.run(overwrite, "total")
    assert (island.map("stock").get("total"), island.counter("gauge").value()) == (1, 4)


def test_a_repeated_overwrite_never_erases_a_skipped_increment(island, steps, few_keys):
    with pytest.raises(TooLarge):
        steps.run(overwrite, "4")
    assert island.map("stock").get("4") == 1


def offer_with_checkpoints(fails_at):
    for number in range(context().last_checkpoint or 0, 12):
        if fails_at == (number, "before"):
            fail_once()
        offer([number])
        if fails_at == (number, "after"):
            fail_once()
        context().checkpoint(number + 1)


@pytest.mark.parametrize("fails_at", [(5, "before"), (1, "after")], ids=str)
def test_a_step_resumes_past_the_limit(island, steps, few_keys, monkeypatch, fails_at):
    monkeypatch.setattr(checkpoints, "MAX_CHECKPOINT_CALLS", 6)  # only calls with keys count
    steps.run(offer_with_checkpoints, fails_at)
    assert island.queue("jobs").size() == 12


def test_a_call_without_a_key_after_the_checkpoint_is_not_doubled(island, steps, few_keys):
    with pytest.raises(TooLarge):
        steps.run(offer_with_checkpoints, (5, "after"))
    assert island.queue("jobs").size() == 6


def refund_past_the_limit():
    for _ in range(3):
        account().deposit(100)
    try:
        fail_once()
    except Declined:
        account().deposit(-300)
        raise


def test_a_refund_without_a_key_is_still_an_undo(host_steps, few_keys):
    with pytest.raises(IdempotencyConflict):
        host_steps.run(refund_past_the_limit)


def test_a_run_from_an_earlier_release_keeps_its_limits(
    island, host_steps, few_keys, monkeypatch, caplog
):
    monkeypatch.setattr(journal, "VERSION", 4)
    host_steps.run(offer, range(5))
    assert island.queue("jobs").size() == 5
    assert caplog.text.count("are not deduplicated") == 1
    with pytest.raises(TooLarge):
        host_steps.run(make_many_calls)
