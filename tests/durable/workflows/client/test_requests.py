"""`Run.ask` sends a signal and returns the workflow's reply."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import TimedOut, WrongRunState, context, step
from paxos_ray.durable.workflows.client.request_names import signal_name
from paxos_ray.machines.actors.runs import open_requests
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.durable.snapshots import restore
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors
slow = pytest.mark.slow

HOUR = timedelta(hours=1)


class OutOfStock(Exception):
    pass


def price(item):
    from tests.durable import outside

    if item in outside.faults:
        raise ValueError(item)
    return len(item)


class Cart:
    total = 0
    current = None

    @paxos_ray.workflow
    async def shop(self):
        while True:
            request = self.current = await context().request("add")
            match request.value:
                case "nothing":
                    request.fail(OutOfStock(request.value))
                case "checkout":
                    request.reply(self.total)
                    return
                case "leave":
                    return
                case "continue":
                    await context().receive("go")
                    context().continue_as_new()
                case "later":
                    await asyncio.sleep(3 * 3_600)
                    request.reply("at last")
                case int(size):
                    request.reply(b"secret" * size)
                case item:
                    self.total += await step(price, item)
                    request.reply(self.total)

    @paxos_ray.query(live=True)
    def peek(self):
        return self.total, self.current.value

    @paxos_ray.workflow
    async def forward(self, run, item):
        return await step(run.ask, "add", item)


@pytest.fixture
def carts(island):
    return island.actors("carts", Cart)


@pytest.fixture
def run(carts):
    return carts["ann"].shop.start()


def send(run, value, **options):
    """Send a request that the run cannot answer yet, with its value as the key."""
    with pytest.raises(TimedOut, match="not withdrawn"):
        run.ask("add", value, timeout_s=0, idempotency_key=str(value), **options)


def ask_once(run, value):
    return run.ask("add", value, idempotency_key=str(value))


def snapshot_of(island):
    with island._server._lock:
        return pickle.dumps(island._server._replica.snapshot())


def test_ask_returns_the_reply_or_raises_the_error(island, carts, run):
    assert run.ask("add", "tea") == 3
    with pytest.raises(OutOfStock, match="nothing"):
        run.ask("add", "nothing")
    island.kill_hosts()
    assert asyncio.run(run.ask_async("add", "milk")) == 7
    assert carts["ann"].peek() == (7, "milk")
    assert run.status().waits_for == "the request 'add'"
    assert run.ask("add", "checkout") == 7
    assert [(event.kind, event.value) for event in run.history().events if event.name][:4] == [
        ("request", "tea"),
        ("reply", 3),
        ("request", "nothing"),
        ("failed request", "OutOfStock: nothing"),
    ]
    with pytest.raises(WrongRunState, match="request was not sent"):
        run.ask("add", "tea")


@slow
def test_a_key_returns_the_first_reply_even_after_the_run_is_deleted(island, run):
    assert ask_once(run, "tea") == 3
    restore(island)
    assert ask_once(run, "tea") == 3
    with pytest.raises(paxos_ray.IdempotencyConflict):
        run.ask("add", "milk", idempotency_key="tea")
    assert run.ask("add", "checkout") == 3
    run.delete()
    assert ask_once(run, "tea") == 3
    island.advance(2 * HOUR)
    with pytest.raises(paxos_ray.UnknownRun):
        ask_once(run, "tea")


@slow
def test_a_key_lasts_while_its_request_is_pending(island, run):
    send(run, "later")
    send(run, "tea")
    island.advance(2.5 * HOUR)
    restore(island)
    with pytest.raises(paxos_ray.IdempotencyConflict):
        run.ask("add", "milk", idempotency_key="tea")
    send(run, "tea")
    island.advance(HOUR)
    assert ask_once(run, "later") == "at last"
    assert run.ask("add", "checkout") == 3


@slow
def test_continue_as_new_keeps_unread_requests_and_fails_read_ones(run):
    assert ask_once(run, "tea") == 3
    send(run, "continue")
    send(run, "milk")
    run.signal("go")
    with pytest.raises(WrongRunState, match="continued as new"):
        ask_once(run, "continue")
    assert [ask_once(run, item) for item in ("milk", "tea", "checkout")] == [7, 3, 7]


@slow
@pytest.mark.parametrize("ending", ["cancel", "force", "erase"])
def test_a_waiting_caller_gets_an_error_when_the_run_finishes(island, carts, run, ending):
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(run.ask, "never read", timeout_s=None)
        until(lambda: run.status().unread_signals)
        if ending == "erase":
            carts.erase("ann")
        else:
            run.cancel(force=ending == "force")
        with pytest.raises(
            paxos_ray.PaxosError, match="erased" if ending == "erase" else "cancelled"
        ):
            asked.result(SOON_S)
    assert b"open requests" not in snapshot_of(island)


@slow
def test_a_run_that_returns_without_replying_fails_the_request(run):
    for _ in range(2):
        with pytest.raises(WrongRunState, match=r"completed before it replied$"):
            ask_once(run, "leave")


@slow
@pytest.mark.parametrize("goes_back", [False, True])
def test_a_retry_responds_to_open_requests_and_keeps_earlier_replies(run, goes_back):
    assert ask_once(run, "tea") == 3
    outside.faults.add("milk")
    with pytest.raises(WrongRunState, match="failed before it replied"):
        ask_once(run, "milk")
    outside.faults.clear()
    run.retry(from_step=run.steps()[0].id if goes_back else None)
    assert [ask_once(run, item) for item in ("milk", "tea", "checkout")] == [7, 3, 7]


@slow
def test_a_repeated_response_does_not_reach_a_later_request_with_the_same_key(island, run):
    assert run.ask("add", "tea", idempotency_key="milk") == 3
    island.advance(2 * HOUR)
    outside.faults.add("milk")
    with pytest.raises(WrongRunState):
        ask_once(run, "milk")
    outside.faults.clear()
    run.retry(from_step=run.steps()[0].id)
    assert ask_once(run, "milk") == 7


@slow
def test_a_step_that_runs_again_asks_once(island, carts, run):
    with island.kill_at("ask"):
        assert carts["bob"].forward(run, "tea") == 3
    assert run.ask("add", "checkout") == 3


@slow
def test_time_can_pass_while_a_step_waits_for_a_reply(island, carts, run):
    asking = carts["bob"].forward.start(run, "later")
    island.advance(4 * HOUR)
    assert asking.result(SOON_S) == "at last"


class Parent:
    @paxos_ray.workflow
    async def lead(self, answers):
        own = context().actors.run(context().key, context().run_id)
        child = context().actors["child"].follow.start(own, SOON_S if answers else 0.01)
        result = asyncio.ensure_future(step(child.result))
        if answers:
            (await context().request("budget")).reply(5)
        return await result

    @paxos_ray.workflow
    async def follow(self, parent, timeout_s):
        return await step(parent.ask, "budget", timeout_s=timeout_s)

    @paxos_ray.workflow
    async def misuse(self):
        request = await context().request("add")
        own = context().actors.run(context().key, context().run_id)
        errors = []
        try:
            await step(request.reply, 0)
        except paxos_ray.NoContext:
            errors.append("NoContext")
        for mistake in (
            lambda: own.ask("add"),
            lambda: request.reply(bytes(2 << 20)),
            lambda: request.reply(item for item in ()),
            lambda: request.fail("no exception"),
            lambda: (request.reply(1), request.reply(2)),
        ):
            try:
                mistake()
            except paxos_ray.PaxosError as error:
                errors.append(type(error).__name__)
        return errors


@slow
def test_a_child_can_ask_the_parent_that_waits_for_it(island):
    parent = island.actors("parents", Parent)["parent"]
    assert parent.lead(answers=True) == 5
    with pytest.raises(TimedOut, match="did not reply to 'budget'"):
        parent.lead(answers=False)


@slow
def test_misuse_raises_in_the_workflow_and_leaves_the_request_open(island):
    run = island.actors("parents", Parent)["parent"].misuse.start()
    assert run.ask("add") == 1
    assert run.result(SOON_S) == [
        *("NoContext", "NestedCall", "TooLarge"),
        *("InvalidArguments", "InvalidArgument", "WrongRunState"),
    ]


@slow
def test_signals_and_requests_with_one_name_and_key_stay_apart(run):
    run.signal("add", "milk", idempotency_key="tea")
    assert ask_once(run, "tea") == 3


@slow
def test_a_request_can_have_a_large_value(island, run):
    assert run.ask("add", "x" * (5 << 20)) == 5 << 20
    island.kill_hosts()
    assert run.ask("add", "checkout") == 5 << 20


@slow
@pytest.mark.parametrize("key", ["short", "k" * 256])
def test_erase_removes_replies(island, carts, run, key):
    assert run.ask("add", 1, idempotency_key=key) == b"secret"
    assert b"secret" in snapshot_of(island)
    carts.erase("ann")
    assert pickle.dumps(b"secret", 5) not in snapshot_of(island)
    with pytest.raises(paxos_ray.ActorErased):
        run.ask("add", 1, idempotency_key=key)


@slow
def test_a_signal_cannot_have_the_reserved_name_of_a_request(run):
    with pytest.raises(paxos_ray.InvalidArguments, match="reserved"):
        run.signal(signal_name("add", "id"), "milk")
    assert run.ask("add", "tea") == 3


@slow
def test_pending_requests_are_bounded(island, run, monkeypatch):
    monkeypatch.setattr(open_requests, "MAX_OPEN_REQUESTS", 1)
    send(run, "later")
    with pytest.raises(paxos_ray.TooManyMessages, match="unanswered"):
        run.ask("add", "tea")
    island.advance(3 * HOUR)
    assert run.ask("add", "milk") == 4


@slow
def test_a_backlog_of_large_replies_does_not_fail_the_run(island, run):
    send(run, "continue")
    sizes = range(170_000, 170_010)
    for size in sizes:
        send(run, size)
    run.signal("go")
    assert [len(ask_once(run, size)) for size in sizes] == [6 * size for size in sizes]
    island.kill_hosts()
    assert run.ask("add", "tea") == 3


@slow
def test_requests_cannot_flood_a_queued_run(island):
    cart = island.actors("carts", Cart, max_waiting=8)["ann"]
    reaches(cart.shop.start(), "waiting")
    queued = cart.shop.start()
    with pytest.raises(paxos_ray.TooManyMessages, match="queued or paused"):  # noqa: PT012
        for size in range(9):
            send(queued, size)
