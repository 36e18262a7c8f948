"""A method's calls are applied once, however often the method runs."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.durable.calling import call_keys
from paxos_ray.machines.actors.schema.turn_keys import KeyOrigin
from tests.durable import outside
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")

HOUR_MS = 3_600_000


class Account:
    def __init__(self):
        self.balance = 0
        self.ids = []

    def deposit(self, amount, note=None):
        self.balance += amount
        self.ids.append(context().call_id)
        return self.balance

    def withdraw(self, amount):
        if amount > self.balance:
            raise ValueError("no funds")
        self.balance -= amount

    def count(self):
        return context().island.counter("n").increment()

    def count_and_fail(self):
        self.count()
        raise ValueError("declined")

    def wait(self):
        pause_once()

    def peek(self):
        return self.balance

    @paxos_ray.query
    def get(self):
        return self.balance, self.ids


class Worker:
    """Runs a function, which gets the island and an account."""

    def __init__(self):
        self.result = None

    def work(self, function):
        island = context().island
        self.result = function(island, island.actors("accounts")["ann"])
        return self.result

    async def work_async(self, function):
        island = context().island
        self.result = await function(island, island.actors("accounts")["ann"])

    @paxos_ray.workflow
    async def in_step(self, function):
        def work():
            island = context().island
            return function(island, island.actors("accounts")["ann"])

        return await step(work)

    @paxos_ray.query
    def get(self):
        return self.result


@pytest.fixture
def account(island):
    return island.actors("accounts", Account)["ann"]


@pytest.fixture
def workers(island, account):
    return island.actors("workers", Worker, attempts=4)


def fail_until(attempt):
    if context().attempt < attempt:
        raise RuntimeError("not yet")


def pause_once():
    """Stop the first attempt here, for good. See `kill_at_pause`."""
    from tests.durable import outside

    if not outside.event("paused").is_set():
        outside.hold("paused")


def kill_at_pause(island):
    outside.wait("paused")
    island.kill_hosts()


def handle(island, workers, function):
    """Send a message, and return its result after all of its attempts."""
    workers["w"].work.send(function)
    island.advance(HOUR_MS)
    return workers["w"].get()


def stored_keys(island):
    return len(island._server._replica._objects.keys)


@pytest.mark.parametrize("is_message", [False, True])
def test_a_killed_method_deposits_once(island, workers, account, is_message):
    def pay(island, account):
        results = account.deposit(100), account.deposit(100), island.counter("n").increment()
        pause_once()
        return results

    work = workers["w"].work
    work.send(pay) if is_message else work.remote(pay)
    kill_at_pause(island)
    assert workers["w"].get() == (100, 200, 1)
    assert (account.peek(), island.counter("n").value()) == (200, 1)


def test_a_message_that_raises_three_times_deposits_once(island, workers, account):
    def pay(island, account):
        account.deposit(100)
        island.queue("jobs").put("ship")
        account.count()
        fail_until(4)
        return "done"

    assert handle(island, workers, pay) == "done"
    assert account.peek() == 100
    assert (island.queue("jobs").ready(), island.counter("n").value()) == (1, 1)


def test_calls_in_another_order_and_from_coroutines_are_recognized(island, workers, account):
    async def pay(island, account):
        amounts = [1, 10, 100][:: 1 if context().attempt == 1 else -1]
        await asyncio.gather(*(account.deposit.remote(each) for each in amounts))
        await island.queue("jobs").put_async("ship")
        await island.counter("n").increment.remote()
        fail_until(2)

    workers["w"].work_async.send(pay)
    island.advance(HOUR_MS)
    assert (account.peek(), island.queue("jobs").ready()) == (111, 1)
    assert island.counter("n").value() == 1


def test_keys_last_while_a_message_is_dead(island, workers, account):
    def pay(island, account):
        account.deposit(100)
        if not island.counter("fixed").value():
            raise RuntimeError("broken")
        return "done"

    assert handle(island, workers, pay) is None
    island.advance(48 * HOUR_MS)
    workers.revive()
    island.advance(48 * HOUR_MS)  # it dies again
    island.counter("fixed").increment()
    workers.revive()
    island.advance(HOUR_MS)
    assert (workers["w"].get(), account.peek()) == ("done", 100)
    assert stored_keys(island) == 0


def test_keys_go_with_a_dropped_message(island, workers):
    handle(island, workers, lambda island, account: (account.deposit(1), fail_until(9)))
    assert stored_keys(island) == 1
    workers.drop()
    island.advance(HOUR_MS)
    assert stored_keys(island) == 0


def test_committed_turns_leave_no_keys(island, workers, account):
    def pay(island, account):
        account.deposit(1)
        account.count()
        with suppress(ValueError):
            account.withdraw(1_000)
        account.deposit.remote(1)  # it may arrive after the commit

    for _ in range(20):
        workers["w"].work(pay)
    assert account.peek() == 40
    assert stored_keys(island) == 0


def test_a_caller_that_repeats_a_failed_call_makes_a_new_call(island, workers, account):
    def pay(island, account):
        account.deposit(100)
        raise ValueError("declined")

    for _ in range(2):
        with pytest.raises(ValueError, match="declined"):
            workers["w"].work(pay)
    assert account.peek() == 200


def test_a_keyed_caller_that_retries_makes_the_same_call(island, workers, account):
    def pay(island, account):
        account.deposit(100)
        if not island.counter("fixed").value():
            raise ValueError("declined")

    work = workers["w"].work.options(idempotency_key="order", idempotency_ttl_ms=9 * HOUR_MS)
    with pytest.raises(ValueError, match="declined"):
        work(pay)
    island.advance(8 * HOUR_MS)
    island.counter("fixed").increment()
    work(pay)
    assert account.peek() == 100


def test_the_calls_of_a_failed_callee_are_not_repeated(island, workers):
    def order(island, account):
        with suppress(ValueError):
            account.count_and_fail()
        fail_until(3)
        return "done"

    assert handle(island, workers, order) == "done"
    assert island.counter("n").value() == 1


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_retried_message_polls_fresh_results(island, workers, account, is_loaded):
    def wait_for_funds(island, account):
        if not (balance := account.peek()):
            raise RuntimeError("not yet")
        return balance

    if is_loaded:
        account.deposit(0)
        island.kill_hosts()
    workers["w"].work.send(wait_for_funds)
    island.advance(0)
    account.deposit(5)
    island.advance(HOUR_MS)
    assert workers["w"].get() == 5


def test_a_rerun_takes_the_path_that_led_to_its_writes(island, workers, account):
    def top_up_and_pay(island, account):
        if account.peek() == 0:
            account.deposit(30)
        try:
            account.withdraw(100)
        except ValueError:
            account.deposit(100)
            account.withdraw(100)
        account.deposit(100)
        fail_until(3)
        return "done"

    assert handle(island, workers, top_up_and_pay) == "done"
    assert account.peek() == 130


def test_a_refusal_stands_after_a_crash(island, workers, account):
    def decline_and_refill(island, account):
        with suppress(ValueError):
            account.withdraw(100)
        island.actors("workers")["other"].work(lambda island, account: account.deposit(100))
        pause_once()

    done = workers["w"].work.remote(decline_and_refill)
    kill_at_pause(island)
    done.result(SOON_S)
    assert account.peek() == 100


def test_a_refusal_stands_once_a_later_attempt_has_fixed_it(island, workers, account):
    def top_up_and_pay(island, account):
        try:
            account.withdraw(100)
        except ValueError:
            pause_once()
            account.deposit(300)
            account.withdraw(100)
        fail_until(2)
        return "done"

    workers["w"].work.send(top_up_and_pay)
    kill_at_pause(island)
    island.advance(HOUR_MS)
    assert (workers["w"].get(), account.peek()) == ("done", 200)


def test_a_refusal_is_tried_again_after_a_failure(island, workers, account):
    workers["w"].work.send(lambda island, account: account.withdraw(100) or "paid")
    island.advance(0)
    account.deposit(100)
    island.advance(HOUR_MS)
    assert (workers["w"].get(), account.peek()) == ("paid", 0)


@pytest.mark.parametrize("callee_fails", [False, True])
def test_an_empty_queue_is_not_cleared_after_a_callee_has_filled_it(island, workers, callee_fails):
    def refill(island, account):
        def fill(island, account):
            island.queue("jobs").put("a")
            if callee_fails and island.counter("failures").value() == 0:
                island.counter("failures").increment()
                raise RuntimeError("once")

        island.queue("jobs").clear()
        island.actors("workers")["other"].work(fill)
        fail_until(2)

    handle(island, workers, refill)
    assert island.queue("jobs").size() == 1


@pytest.mark.parametrize("tells_an_actor", [False, True])
@pytest.mark.parametrize("poll", ["remove", "add", "compare"])
def test_a_retried_message_polls_an_object(island, workers, poll, tells_an_actor):
    def claim(island, account):
        polls = {
            "remove": lambda: island.set("ready").remove_many(["job"]),
            "add": lambda: island.map("claims").put_if_absent("job", "me"),
            "compare": lambda: island.counter("turn").compare_and_set(1, 2),
        }
        if not polls[poll]():
            account.deposit(1) if tells_an_actor else island.counter("polls").increment()
            raise RuntimeError("not yet")
        return "done"

    island.map("claims").put("job", "someone else")
    workers["w"].work.send(claim)
    island.advance(0)
    assert workers["w"].get() is None
    island.set("ready").add("job")
    island.map("claims").delete("job")
    island.counter("turn").set(1)
    island.advance(HOUR_MS)
    assert workers["w"].get() == "done"


def test_repeated_overwrites_do_not_undo_a_callees_writes(island, workers):
    def change(island, account):
        island.map("m").increment("k")
        island.set("s").remove(1)

    def reset(island, account):
        for value in 1, 5:
            island.map("m").put("k", value)
            island.set("s").add(value)
        island.actors("workers")["other"].work(change)
        fail_until(2)

    handle(island, workers, reset)
    assert (island.map("m").get("k"), island.set("s").size()) == (6, 1)


def test_a_removed_marker_is_added_again_to_a_set_in_use(island, workers):
    def claim(island, account):
        island.set("started").add("job")
        if context().attempt == 1:
            island.set("started").remove("job")
            raise RuntimeError("not yet")

    workers["w"].work.send(claim)
    island.advance(0)
    island.set("started").add("another job")
    island.advance(HOUR_MS)
    assert island.set("started").size() == 2


def test_an_overwrite_does_not_undo_the_calls_after_it(island, workers):
    def reset(island, account):
        if context().attempt == 2:  # as if its calls were made in another order
            island.map("m").put("other", 1)
        island.map("m").put("k", 5)
        island.map("m").increment("k")
        fail_until(2)

    handle(island, workers, reset)
    assert island.map("m").get("k") == 6


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_queue_is_refilled_with_other_rows(island, workers, is_batch):
    def refill(island, account):
        jobs = island.queue("jobs")
        rows = ["b", "c"] if context().attempt == 1 else ["a", "b", "d"]
        jobs.clear()
        jobs.put_many(rows) if is_batch else [jobs.put(row) for row in rows]
        fail_until(2)

    handle(island, workers, refill)
    assert [value for _, value, *_ in island.queue("jobs").peek(9)] == ["a", "b", "d"]


@pytest.mark.parametrize(("rows", "left"), [("ab", "bc"), ("xyz", "xyz")])
def test_a_queue_in_use_is_cleared_again_only_for_other_rows(island, workers, rows, left):
    def refill(island, account):
        island.queue("jobs").clear()
        island.queue("jobs").put_many(list("ab" if context().attempt == 1 else rows))
        fail_until(2)

    workers["w"].work.send(refill)
    island.advance(0)
    jobs = island.queue("jobs")
    with jobs.taking():
        jobs.put("c")
    island.advance(HOUR_MS)
    assert [value for _, value, *_ in jobs.peek(9)] == list(left)


def test_a_rerun_with_other_data_leaves_only_its_own(island, workers):
    def refresh(island, account):
        attempt = context().attempt
        island.list("rows").clear()
        island.list("rows").append(attempt)
        island.map("cache").delete_prefix("row")
        island.map("cache").put(f"row {attempt}", 1)
        island.map("status").put("job", f"attempt {attempt}")
        island.map("status").put("job", "done")
        fail_until(3)

    handle(island, workers, refresh)
    assert (island.list("rows").size(), island.map("cache").count()) == (1, 1)
    assert island.map("status").get("job") == "done"


def test_a_refund_gives_the_next_attempt_new_keys(island, workers, account):
    def order(island, account):
        account.deposit(100)
        island.counter("orders").increment()
        try:
            fail_until(3)
        except RuntimeError:
            account.withdraw(100)
            island.counter("errors").increment()
            raise
        return "done"

    assert handle(island, workers, order) == "done"
    balance, ids = account.get()
    assert (balance, len(set(ids))) == (100, 3)
    assert (island.counter("orders").value(), island.counter("errors").value()) == (1, 2)


@pytest.mark.parametrize("how", ["thread", "unawaited", "own key", "before raise"])
def test_any_refund_leads_to_another_charge(island, workers, account, how):
    def order(island, account):
        account.deposit(100)
        if context().attempt > 1:
            return "shipped"
        if how == "before raise":
            account.withdraw(100)
            raise RuntimeError("no stock")
        try:
            raise RuntimeError("no stock")
        except RuntimeError:
            if how == "thread":
                with ThreadPoolExecutor() as pool:
                    pool.submit(account.withdraw, 100)
            elif how == "unawaited":
                account.withdraw.remote(100)
            else:
                account.withdraw.options(idempotency_key="refund")(100)
            raise

    assert (handle(island, workers, order), account.peek()) == ("shipped", 100)


def test_an_error_that_was_handled_is_no_cleanup(island, workers):
    def work(island, account):
        island.map("status").put("job", "running")
        try:
            fail_until(2)
        except RuntimeError:
            island.map("status").put("warning", "no cache")
        fail_until(2)
        return "done"

    assert handle(island, workers, work) == "done"


@pytest.mark.parametrize("how", ["delete", "erase"])
def test_a_deleted_actor_is_rebuilt(island, workers, account, how):
    def rebuild(island, account):
        account.deposit(1)
        getattr(island.actors("accounts"), how)("ann")
        account.deposit(5)
        island.map("scratch").put("k", 7)
        value = island.map("scratch").get("k")
        island.map("scratch").delete("k")
        fail_until(2)
        return value

    assert (handle(island, workers, rebuild), account.peek()) == (7, 5)


def test_an_unanswered_call_outlasts_its_host(island, workers, account):
    account.wait.remote()
    outside.wait("paused")
    workers["w"].work(lambda island, account: account.deposit.remote(100) and None)
    island.actors("workers", Worker, attempts=5)  # replaces the host
    outside.release("paused")
    until(lambda: account.peek() == 100)


def test_keys_count_toward_no_limit(island, workers):
    handle(island, workers, lambda island, account: (account.deposit(1), fail_until(9)))
    keys = island._server._replica._objects.keys
    assert (len(keys), keys.size_bytes) == (1, 0)


def test_a_gauge_returns_to_zero(island, workers):
    def work(island, account):
        island.counter("busy").increment()
        try:
            fail_until(3)
        finally:
            island.counter("busy").increment(-1)
        return "done"

    assert handle(island, workers, work) == "done"
    assert island.counter("busy").value() == 0


def test_a_kill_after_a_refund_never_leaves_an_order_unpaid(island, workers, account):
    def order(island, account):
        from tests.durable import outside

        account.deposit(100)
        try:
            if not outside.event("paused").is_set():
                raise RuntimeError("no stock")
        except RuntimeError:
            account.withdraw(100)
            pause_once()
            raise
        return "shipped"

    workers["w"].work.send(order)
    kill_at_pause(island)
    island.advance(HOUR_MS)
    (letter,) = workers.dead()
    assert "IdempotencyConflict" in letter.error
    workers.revive()
    island.advance(HOUR_MS)
    assert (workers["w"].get(), account.peek()) == ("shipped", 100)


@pytest.mark.parametrize("is_revived", [False, True])
def test_a_cancelled_attempt_makes_calls_until_another_does(island, workers, account, is_revived):
    def pay(island, account):
        from tests.durable import outside

        is_first = not outside.event("paused").is_set()
        pause_once()
        try:
            account.deposit(100)
        except paxos_ray.TurnCancelled:
            outside.event("refused").set()
        outside.event("over" if is_first else "revived").set()

    workers["w"].work.send(pay)
    outside.wait("paused")
    workers.cancel("w")
    if is_revived:
        until(workers.revive)
        outside.wait("revived")
    outside.release("paused")
    outside.wait("over")
    assert (outside.event("refused").is_set(), account.peek()) == (is_revived, 100)


def test_a_host_that_was_replaced_makes_no_more_calls(island, workers, account):
    origin = KeyOrigin("workers", "a replaced host", [])
    keys = call_keys.MethodKeys("0" * 32, origin, HOUR_MS, may_repeat=False)
    for method in account.deposit, island.counter("n").increment:
        with pytest.raises(paxos_ray.TurnCancelled, match="host was replaced"):
            method.keyed(keys.key_for("target", "method", 1))(1)
    assert (account.peek(), island.counter("n").value()) == (0, 0)


class Incomparable:
    """Can be pickled, but has no digest."""

    def __reduce__(self):
        import inspect

        if any("call_keys" in frame.filename for frame in inspect.stack(0)):
            raise TypeError("cannot be compared")
        return int, ()


@pytest.mark.parametrize("error", ["TooLarge", "InvalidArguments"])
def test_only_a_rerun_is_refused_a_call_without_a_key(island, workers, account, monkeypatch, error):
    monkeypatch.setattr(call_keys, "MAX_KEYS", 2)

    def pay(island, account):
        for _ in range(4):
            account.deposit(1, None if error == "TooLarge" else Incomparable())
        fail_until(2)

    assert handle(island, workers, pay) is None
    (letter,) = workers.dead()
    assert error in letter.error
    balance, ids = account.get()
    assert (balance, len(set(ids))) == (4, 4)


def test_a_full_key_table_refuses_no_call(island, workers, account, monkeypatch):
    monkeypatch.setattr("paxos_ray.machines.replica.idempotency.CAPACITY_BYTES", 0)
    workers["w"].work(lambda island, account: (account.deposit(1), account.count()))
    assert (account.peek(), island.counter("n").value()) == (1, 1)


@pytest.mark.parametrize("method", ["work", "in_step"])
def test_handles_keep_their_keys_in_other_threads(island, workers, account, method):
    def count(island, account):
        counter = island.counter("n")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda _: (counter.increment.remote(), account.deposit(1)), range(20)))
            pool.submit(lambda: island.queue("jobs").put("ship")).result()
        pause_once()

    done = getattr(workers["w"], method).remote(count)
    kill_at_pause(island)
    done.result(SOON_S)
    assert (island.counter("n").value(), account.peek()) == (20, 20)
    assert island.queue("jobs").ready() == 1


@pytest.mark.parametrize("method", ["work", "in_step"])
def test_a_thread_that_outlives_its_code_can_still_call(island, workers, account, method):
    def start(island, account):
        from tests.durable import outside

        def later():
            outside.hold("later")
            account.deposit(1)
            account.deposit(1)
            outside.event("called").set()

        account.deposit(1)
        threading.Thread(target=later).start()

    getattr(workers["w"], method)(start)
    outside.release("later")
    outside.wait("called")
    assert account.peek() == 3
