"""`Actors.erase` leaves nothing of an actor, and its keys still prevent a repetition."""

import pickle
import sys
import threading
import warnings
from itertools import count
from typing import Any

import pytest

import paxos_ray
from paxos_ray import ActorErased, Limit, context, step, workflow
from paxos_ray.durable import actors
from paxos_ray.durable.calling import caller
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.values.paged_snapshot import snapshot_level
from tests.durable.customers import DAY, LONG_KEY, PLACES, Customer, fill, marker, places_in
from tests.support.soon import SOON_S, until

NEIGHBOUR = next(f"n{n}" for n in count() if slot_of(f"sn{n}") == slot_of(encode_key("ann")))

began: list[str] = []
release = threading.Event()


def block(name: str) -> str:
    own = sys.modules[__name__]  # not the copy that has come with the deployment
    own.began.append(name)
    assert own.release.wait(SOON_S)
    context().checkpoint(marker("checkpoint"))
    return marker(name)


def await_order(customer: Any) -> Any:
    return customer.wait.start(marker("child")).result()


class Worker:
    def linger(self) -> None:
        own = sys.modules[__name__]
        own.began.append("call")
        assert own.release.wait(SOON_S)

    @workflow
    async def work(self, name: str, **options: Any) -> Any:
        return await step.options(**options)(block, name)

    @workflow
    async def delegate(self, customer: Any) -> Any:
        return await step.options(attempts=1)(await_order, customer)

    @workflow
    async def forget(self, customers: Any, key: str) -> Any:
        return await step.options(attempts=1)(customers.erase, key)


@pytest.fixture
def customers(paxos_island: Any) -> Any:
    return paxos_island.actors("customers", Customer, hosts=1)


@pytest.fixture
def workers(paxos_island: Any) -> Any:
    began.clear()
    release.clear()
    yield paxos_island.actors("workers", Worker, hosts=1, limits={"one": Limit(at_once=1)})
    release.set()


def stored_places(island: Any) -> set[str]:
    with island._server._lock, snapshot_level(LEVEL):
        return places_in(pickle.dumps(island._server._replica.snapshot()))


@pytest.mark.parametrize("is_killed", [False, True])
def test_nothing_stays_in_the_state(paxos_island: Any, customers: Any, is_killed: bool) -> None:
    customers[NEIGHBOUR].move("Oak Street 1")
    fill(customers, "ann")
    with warnings.catch_warnings(action="ignore"):  # of the dead message, on a test island
        paxos_island.advance(0)
    assert stored_places(paxos_island) == PLACES
    if is_killed:
        paxos_island.kill_hosts()
    assert customers.erase("ann") is True
    customers[NEIGHBOUR].repeat(0)  # it confirms the replies of the slot
    assert stored_places(paxos_island) == set()
    assert not customers.erase("ann")
    paxos_island.advance(2 * DAY)
    status = customers.status()
    assert (status.waiting, status.dead, status.timers, customers.runs()) == (0, 0, 0, [])
    assert "ann" not in customers and customers[NEIGHBOUR].where() == "Oak Street 1"


def test_a_repetition_has_no_effect_and_shows_nothing(paxos_island: Any, customers: Any) -> None:
    ann = customers["ann"]
    run = customers.run("ann", "open")
    calls = [
        lambda: ann.move.options(idempotency_key="call")("Elm Street 7"),
        lambda: ann.move.options(idempotency_key=LONG_KEY)("Elm Street 7"),
        lambda: ann.move.options(idempotency_key="message").send("Elm Street 7"),
        lambda: ann.order.options(idempotency_key="workflow")("rope"),
        lambda: ann.order.options(run_id="order", idempotency_key="start").start("rope"),
        lambda: ann.wait.options(run_id="open").start(),
        lambda: run.signal("note", 1, idempotency_key="short"),
        lambda: run.signal("note", 2, idempotency_key="long", idempotency_ttl_ms=DAY),
    ]
    for call in calls:
        call()
    for key in ("an", "anna"):
        customers[key].repeat.options(idempotency_key="call")(key)
    customers.erase("ann")
    for call in calls:
        with pytest.raises(ActorErased, match="before its actor was erased"):
            call()
    assert "ann" not in customers and customers.runs() == []
    for key in ("an", "anna"):
        assert customers[key].repeat.options(idempotency_key="call")(key) == key
    assert ann.where() == "", "a new call finds a new actor"
    paxos_island.advance(2 * DAY)
    assert calls[0]() == "Elm Street 7" and calls[5]() == run, "the keys keep their times"


def test_a_call_that_waits_is_cancelled_and_not_kept(paxos_island: Any, customers: Any) -> None:
    customers["ann"].wait.start()
    until(lambda: customers.runs("waiting"))
    ann = paxos_island.another_client().actors("customers")["ann"]
    call = ann.move.remote(marker("kept"))
    ann.where()  # so the call has reached the host
    ann.repeat.send(0)  # it passes the call, which the store then keeps
    assert stored_places(paxos_island) == {"kept"}
    customers.erase("ann")
    with pytest.raises(paxos_ray.TurnCancelled):
        call.result()
    assert stored_places(paxos_island) == set() and "ann" not in customers


@pytest.mark.parametrize("key", ["key", LONG_KEY], ids=["short", "hashed"])
def test_a_call_that_the_erasure_has_cancelled_cannot_be_repeated(customers: Any, key: str) -> None:
    ann = customers["ann"]
    move = ann.move.options(idempotency_key=key)
    order = ann.order.options(idempotency_key="order")

    def cancel_calls(remove: Any) -> None:
        ann.wait.start()
        until(lambda: customers.runs("waiting"))
        calls = [move.remote("Elm Street 7"), order.remote("rope")]
        remove("ann")
        for call in calls:
            with pytest.raises(paxos_ray.TurnCancelled):
                call.result()

    cancel_calls(lambda key: customers.delete(key, force=True))  # which leaves the keys unused
    cancel_calls(customers.erase)
    for call in (lambda: move("Elm Street 7"), lambda: order("rope")):
        with pytest.raises(ActorErased):
            call()
    assert "ann" not in customers


def test_a_running_call_cannot_be_repeated(workers: Any) -> None:
    linger = workers["ann"].linger.options(idempotency_key="key")
    call = linger.remote()
    until(lambda: began)
    workers.erase("ann")
    release.set()
    with pytest.raises(paxos_ray.TurnCancelled):
        call.result()
    with pytest.raises(ActorErased):
        linger()


def test_the_replies_of_an_idle_process_go_soon(paxos_island: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    customers = paxos_island.actors("customers", Customer, hosts=1)
    server = paxos_island.another_client()
    server.actors("customers")["ann"].move(marker("reply"))
    customers.erase("ann")
    until(lambda: not stored_places(paxos_island))


@pytest.mark.parametrize("detached", [False, True])
def test_a_running_step_keeps_its_permit_and_leaves_nothing(
    paxos_island: Any, workers: Any, detached: bool
) -> None:
    erased = workers["ann"].work.start("ann", limit="one", detached=detached)
    until(lambda: began)
    waiting = workers["bob"].work.start("bob", limit="one")
    until(lambda: workers.status().limits["one"].waiting)
    workers.erase("ann")
    with pytest.raises(paxos_ray.UnknownRun):
        erased.result()
    assert began == ["ann"]
    release.set()
    assert waiting.result() == marker("bob")
    assert stored_places(paxos_island) == {"bob"}


def test_the_other_actors_of_the_slot_are_not_interrupted(workers: Any) -> None:
    other = workers[NEIGHBOUR].work.start("other")
    workers["ann"].work.start("ann")
    until(lambda: len(began) == 2)
    queued = workers["ann"].work.start("queued")
    assert workers.erase("ann")
    release.set()
    assert other.result() == marker("other")
    assert sorted(began) == ["ann", "other"]
    with pytest.raises(paxos_ray.UnknownRun):
        queued.status()


class Polled(Worker):
    stage = "new"

    def __init__(self) -> None:
        context().every(DAY, "refuse", "")

    def refuse(self, why: str) -> None:
        if why:
            raise ConnectionError(why)

    @paxos_ray.query(live=True)
    def now(self) -> str:
        return self.stage

    @workflow
    async def wait(self, stage: str) -> None:
        self.stage = stage
        await context().receive("go")


@pytest.mark.usefixtures("workers")
def test_polling_does_not_make_an_erasure_interrupt_the_slot(
    paxos_island: Any, monkeypatch: Any
) -> None:
    group = paxos_island.actors("polled", Polled, hosts=1)
    other = group[NEIGHBOUR].work.start("other")
    ann = group["ann"]
    ann.wait.start(marker("open"))
    ann.refuse.options(delay_ms=DAY).send(marker("delayed"))
    until(lambda: began and ann.now() != "new")
    call_store = actors.call_store

    def after_a_poll(*arguments: Any) -> Any:
        assert ann.now() == "new"  # this creates a new actor
        return call_store(*arguments)

    monkeypatch.setattr(actors, "call_store", after_a_poll)
    assert group.erase("ann")
    assert [timer.method for timer in group.inspect("ann").timers] == ["refuse"]
    release.set()
    assert other.result() == marker("other")
    assert (began, stored_places(paxos_island)) == (["other"], {"other"})


class Subscriber(Worker):
    def subscribe(self) -> None:
        context().cron("0 0 * * *", "fail")

    @workflow(pinned=True)
    async def fail(self) -> None:
        raise paxos_ray.DoNotRetry(marker("error"))

    @workflow(pinned=True)
    async def pinned(self, name: str) -> Any:
        return await step.options(limit="one")(block, name)


@pytest.mark.usefixtures("workers")
@pytest.mark.parametrize("has_host", [True, False])
def test_code_places_permits_and_schedules_are_freed(
    paxos_island: Any, monkeypatch: Any, has_host: bool
) -> None:
    options = {"hosts": 1, "max_runs": 1, "limits": {"one": Limit(at_once=1)}}
    group = paxos_island.actors("subscribers", Subscriber, **options)
    ann = group["ann"]
    ann.subscribe()
    assert ann.fail.start().wait().state == "failed"
    ann.pinned.start("ann")
    ann.pinned.start("queued")
    until(lambda: began)
    blocked = group["bob"].pinned.start("bob")
    if not has_host:  # as if the slot had got its host only afterwards
        monkeypatch.setattr(actors.Actors, "_ask_host", lambda *_: False)
    group.erase("ann")
    release.set()
    assert blocked.result() == marker("bob")
    status = group.status()
    assert (began, status.timers, status.versions) == (["ann", "bob"], 0, {})
    until(lambda: not group.status().limits["one"].running)
    assert stored_places(paxos_island) == {"bob"}


def test_a_parent_fails_and_cannot_bring_its_child_back(
    paxos_island: Any, customers: Any, workers: Any
) -> None:
    parent = workers["w"].delegate.start(customers["ann"])
    until(lambda: customers.runs("waiting"))
    customers.erase("ann")
    assert parent.wait().state == "failed"
    paxos_island.advance(30 * DAY)
    parent.retry()
    with pytest.raises(ActorErased):
        parent.result()
    assert "ann" not in customers


def test_a_child_continues_without_its_erased_parent(customers: Any, workers: Any) -> None:
    workers["ann"].delegate.start(customers["bob"])
    (child,) = until(lambda: customers.runs("waiting"))
    workers.erase("ann")
    run = customers.run("bob", child.id)
    run.signal("note")
    run.signal("go", 7)
    assert (run.result(), run.parent()) == (7, None)


def test_only_another_actor_can_erase(customers: Any, workers: Any) -> None:
    customers["ann"].move("Elm Street 7")
    with pytest.raises(paxos_ray.CircularCall, match="cannot erase itself"):
        customers["ann"].erase(customers, "ann")
    with pytest.raises(paxos_ray.CircularCall, match="cannot erase itself"):
        workers["w"].forget(workers, "w")
    assert workers["w"].forget(customers, "ann") is True
    customers["ann"].move("Elm Street 7")
    assert customers["clerk"].erase(customers, "ann") is True
    assert list(customers) == ["clerk"]


def test_a_full_island_erases(paxos_island: Any, customers: Any) -> None:
    customers["ann"].order.options(run_id="order").start("x" * 10_000).result()
    paxos_island.set_quota(1_000)
    assert customers.erase("ann") and "ann" not in customers
