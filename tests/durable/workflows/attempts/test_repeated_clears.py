"""A step that clears and fills an object, and runs again with other values, replaces them."""

import pytest

from paxos_ray import context
from paxos_ray.durable.workflows import journal
from tests.durable.runs import ignores_unheard_errors
from tests.durable.workflows.attempts.rerun_steps import Declined, fail_once, hold_once, is_first
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


def jobs():
    return context().island.queue("jobs")


def queued(island):
    queue = island.queue("jobs")
    return sorted(queue.take().value for _ in range(queue.size()))


def add_in_batches(rows):
    for start in range(0, len(rows), 2):
        jobs().put_many(rows[start : start + 2])


ADD = {
    "put_many": lambda rows: jobs().put_many(rows),
    "batches": add_in_batches,
    "put": lambda rows: [jobs().put(row) for row in rows],
    "offer": lambda rows: [jobs().offer(row) for row in rows],
    "send": lambda rows: [jobs().offer.send(row) for row in rows],
}


def refill(how, *rows_by_attempt):
    jobs().clear()
    ADD[how](list(rows_by_attempt[context().attempt - 1]))
    size = jobs().size()
    if context().attempt < len(rows_by_attempt):
        raise Declined
    return size


def refill_until_killed():
    jobs().clear()
    jobs().put_many(["a", "b"] if is_first() else ["a", "b", "c"])
    hold_once()
    return jobs().size()


def test_a_killed_step_runs_again_with_one_more_row(island, steps, caplog):
    assert steps.killed(refill_until_killed).result(SOON_S) == 3
    assert queued(island) == ["a", "b", "c"]
    assert "both calls take effect" not in caplog.text


@pytest.mark.parametrize(
    ("how", "rows_by_attempt"),
    [
        ("put_many", ["ab", "abc", "ab"]),
        ("put_many", ["ab", "abc", "abc"]),
        ("batches", ["abc", "abcd"]),
        ("put", ["abc", "axc", "axcd"]),
        ("offer", ["abc", "ac"]),
        ("offer", ["ab", ""]),
        ("send", ["ab", "ac"]),
    ],
)
def test_the_queue_holds_the_last_attempts_rows(island, host_steps, how, rows_by_attempt):
    host_steps.run(refill, how, *rows_by_attempt)
    assert queued(island) == sorted(rows_by_attempt[-1])


async def refill_in_a_coroutine():
    await jobs().clear.remote()
    for row in "ab" if is_first() else "ac":
        await jobs().put_async(row)
    fail_once()


def test_a_coroutine_replaces_its_rows(island, steps):
    steps.run(refill_in_a_coroutine)
    assert queued(island) == ["a", "c"]


def refill_beside_others(how, first, second):
    jobs().clear()
    ADD[how](list(first if is_first() else second))
    if is_first():
        jobs().acknowledge(jobs().take())
        jobs().offer.options(idempotency_key="another producer")("z")
        raise Declined


@pytest.mark.parametrize(
    ("how", "second"), [("put_many", "ab"), ("batches", "abc"), ("offer", "cba")]
)
def test_clear_is_not_repeated_if_the_earlier_puts_are(island, host_steps, how, second):
    host_steps.run(refill_beside_others, how, "ab", second)
    assert queued(island) == sorted({*second, "z"} - {"a"})


def refill_a_list_and_a_set():
    rows = ["a", "b"] if is_first() else ["c", "a"]
    ordered, unordered = context().island.list("rows"), context().island.set("members")
    ordered.clear()
    unordered.clear()
    ordered.extend(rows)
    for row in rows:
        unordered.add(row)
    fail_once()


def test_lists_and_sets_are_replaced_too(island, host_steps):
    host_steps.run(refill_a_list_and_a_set)
    rows, members = island.list("rows"), island.set("members")
    assert (rows.size(), rows.popleft(), rows.popleft()) == (2, "c", "a")
    assert (members.size(), members.contains("b")) == (2, False)


def clear_after_an_error():
    jobs().clear()
    jobs().put_many(["a"])
    try:
        fail_once()
    except Declined:
        jobs().clear()
        raise


def test_rows_that_a_handler_has_cleared_are_added_again(island, host_steps):
    host_steps.run(clear_after_an_error)
    assert queued(island) == ["a"]


def refill_with_a_checkpoint():
    attempt = context().attempt
    if not context().last_checkpoint:
        jobs().clear()
        jobs().put_many(["a"] if attempt == 1 else ["a", "b"])
    if attempt == 2:
        context().checkpoint(True)
        raise Declined
    jobs().offer("c")
    fail_once()


def test_a_step_resumes_after_a_repeated_clear(island, steps):
    steps.run(refill_with_a_checkpoint)
    assert queued(island) == ["a", "b", "c"]


def test_a_run_from_an_earlier_release_skips_clear(host_steps, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", 4)
    assert host_steps.run(refill, "put_many", "ab", "abc") == 5
