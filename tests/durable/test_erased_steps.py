"""A step that outlives its actor's erasure can clean up, but can store no more data."""

import asyncio
import pickle
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from paxos_ray import ActorErased, Limit, TimedOut, context, step, workflow
from paxos_ray.durable import actors
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.values.paged_snapshot import snapshot_level
from tests.durable.customers import Customer, marker, places_in
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

WRITES = {
    "send": lambda island, data: island.actors("shoppers")["ann"].move.send(data),
    "call": lambda island, data: island.actors("profiles")["ann"].move(data),
    "start": lambda island, data: island.actors("shoppers")["ann"].order.start(data),
    "keyed": lambda island, data: island.actors("profiles")["ann"].move.options(
        idempotency_key="key"
    )(data),
    "signal": lambda island, data: island.actors("profiles").run("bob", "open").signal("x", data),
    "ask": lambda island, data: (
        island.actors("profiles").run("bob", "open").ask("x", data, timeout_s=0.1)
    ),
    "map": lambda island, data: island.map("addresses").put("ann", data),
    "message": lambda island, data: island.map("addresses").put.send("ann", data),
    "queue": lambda island, data: island.queue("letters").put(data),
    "large": lambda island, data: island.large_map("scans").put("ann", data),
}


@dataclass
class Probe:
    """The state that a test shares with its step."""

    started: threading.Event = field(default_factory=threading.Event)
    may_continue: threading.Event = field(default_factory=threading.Event)
    finished: threading.Event = field(default_factory=threading.Event)
    writes: list[str] = field(default_factory=lambda: list(WRITES))
    rejected: list[str] = field(default_factory=list)
    waits_for_stop: bool = False


def shared_probe() -> Probe:
    return sys.modules[__name__].current_probe  # a deployment would copy a plain global


def pause() -> None:
    shared_probe().started.set()
    assert shared_probe().may_continue.wait(SOON_S)
    if shared_probe().waits_for_stop:
        until(lambda: context().is_cancelled)


def write_everywhere() -> None:
    try:
        for name in shared_probe().writes:
            try:
                WRITES[name](context().island, marker(name))
            except ActorErased:
                shared_probe().rejected.append(name)
            except TimedOut:
                pass  # nobody answers the request
    finally:
        shared_probe().finished.set()


def write_late() -> str:
    pause()
    write_everywhere()
    return marker("result")


async def write_when_cancelled() -> str:
    with suppress(asyncio.CancelledError):
        shared_probe().started.set()
        await asyncio.Event().wait()
    await asyncio.to_thread(write_everywhere)
    return marker("result")


def fail_while_holding() -> None:
    island = context().island
    try:
        with island.lock("door"), island.semaphore("seats", 1), island.queue("jobs").taking():
            pause()
            raise ValueError(marker("reason"))
    finally:
        shared_probe().finished.set()


def report_cost() -> None:
    try:
        tokens = context().island.rate_limiter("llm")
        grant = tokens.acquire(2)
        pause()
        grant.settle(7)
        tokens.pause(30)
        try:
            tokens.acquire(0)
        except ActorErased:
            shared_probe().rejected.append("acquire")
    finally:
        shared_probe().finished.set()


class Shopper(Customer):
    def write_from_method(self) -> None:
        with context().island.lock("door"):
            write_late()

    @workflow
    async def work(self, function: str, **options: Any) -> None:
        steps = {"plain": write_late, "async": write_when_cancelled, "hold": fail_while_holding}
        await step.options(limit="one", **options)({**steps, "cost": report_cost}[function])


@pytest.fixture
def probe(monkeypatch: Any) -> Probe:
    monkeypatch.setitem(globals(), "current_probe", Probe())
    return shared_probe()


@pytest.fixture
def shoppers(paxos_island: Any, probe: Probe) -> Iterator[Any]:
    paxos_island.actors("profiles", Customer, hosts=1)["bob"].wait.options(run_id="open").start()
    yield paxos_island.actors("shoppers", Shopper, hosts=1, limits={"one": Limit(at_once=1)})
    probe.may_continue.set()


@pytest.fixture
def logged(monkeypatch: Any) -> set[str]:
    """The markers that have reached the log."""
    places: set[str] = set()
    apply = Replica.apply

    def record(replica: Replica, entry: Any, *args: Any, **kwargs: Any) -> Any:
        places.update(places_in(pickle.dumps(entry)))
        return apply(replica, entry, *args, **kwargs)

    monkeypatch.setattr(Replica, "apply", record)
    return places


def start(shoppers: Any, function: str, **options: Any) -> Any:
    run = shoppers["ann"].work.start(function, **options)
    assert shared_probe().started.wait(SOON_S)
    return run


def finish(shoppers: Any) -> None:
    shared_probe().may_continue.set()
    assert shared_probe().finished.wait(SOON_S)
    until(lambda: not shoppers.status().limits["one"].running)


@pytest.mark.parametrize("has_keys", [True, False])
@pytest.mark.parametrize("detached", [False, True])
@pytest.mark.parametrize("function", ["plain", "async"])
def test_nothing_more_reaches_the_log(
    logged: set[str], shoppers: Any, probe: Probe, function: str, detached: bool, has_keys: bool
) -> None:
    start(shoppers, function, detached=detached, idempotency_keys=has_keys)
    shoppers.erase("ann")
    finish(shoppers)
    assert "ann" not in shoppers
    assert probe.rejected == list(WRITES)
    assert logged == set()


@pytest.mark.parametrize("detached", [False, True])
def test_the_step_of_an_already_cancelled_run_is_fenced(
    logged: set[str], shoppers: Any, detached: bool
) -> None:
    run = start(shoppers, "plain", detached=detached)
    run.cancel(force=True)
    run.wait()
    shoppers.erase("ann")
    finish(shoppers)
    assert logged == set()


@pytest.mark.parametrize("detached", [False, True])
def test_a_forced_deletion_does_not_fence(logged: set[str], shoppers: Any, detached: bool) -> None:
    start(shoppers, "plain", detached=detached)
    shoppers.delete("ann", force=True)
    shoppers.erase("someone else")
    finish(shoppers)
    assert shared_probe().rejected == []
    assert {"send", "call", "map"} <= logged


def test_a_step_on_a_former_host_asks_the_store(
    logged: set[str], shoppers: Any, probe: Probe, monkeypatch: Any
) -> None:
    probe.waits_for_stop = True
    probe.writes.remove("start")  # a replaced attempt gets no run ids
    start(shoppers, "plain", idempotency_keys=False)
    monkeypatch.setattr(actors.Actors, "_ask_host", lambda *_: False)
    shoppers.erase("ann")
    finish(shoppers)
    assert probe.rejected == probe.writes
    assert logged == set()


def test_the_store_rejects_writes_that_the_host_lets_through(
    paxos_island: Any, shoppers: Any, probe: Probe, monkeypatch: Any
) -> None:
    """These writes were already in flight, or the host runs an earlier release."""
    monkeypatch.setattr(actors, "FOR_ERASURE", "ignored")
    probe.writes = ["send", "call", "start"]
    start(shoppers, "plain")
    shoppers.erase("ann")
    finish(shoppers)
    assert probe.rejected == probe.writes
    with paxos_island._server._lock, snapshot_level(LEVEL):
        assert not places_in(pickle.dumps(paxos_island._server._replica.snapshot()))


def test_a_later_run_with_the_same_id_can_write(
    paxos_island: Any, shoppers: Any, probe: Probe
) -> None:
    paxos_island.actors("shoppers", Shopper, keep_runs_s=60)
    probe.writes = ["send", "call", "start"]
    probe.may_continue.set()
    work = shoppers["ann"].work.options(run_id="signup")
    work.start("plain").result()
    shoppers.erase("ann")
    paxos_island.advance(120_000)
    work.start("plain").result()
    assert probe.rejected == []


@pytest.mark.parametrize("detached", [False, True])
def test_locks_permits_and_queue_items_are_returned(
    logged: set[str], paxos_island: Any, shoppers: Any, detached: bool
) -> None:
    paxos_island.queue("jobs").put("job")
    start(shoppers, "hold", detached=detached)
    shoppers.erase("ann")
    finish(shoppers)
    paxos_island.advance(2_000)
    for handle in (paxos_island.lock("door"), paxos_island.semaphore("seats", 1)):
        assert handle.acquire(timeout_s=SOON_S)
    assert paxos_island.queue("jobs").take(timeout_s=SOON_S).value == "job"
    assert logged == set()


@pytest.mark.parametrize("was_cancelled", [False, True])
def test_the_thread_of_a_plain_method_is_fenced(
    logged: set[str], paxos_island: Any, shoppers: Any, probe: Probe, was_cancelled: bool
) -> None:
    probe.writes = ["call", "keyed", "map", "queue", "large"]  # messages need the method's commit
    shoppers["ann"].write_from_method.send()
    assert probe.started.wait(SOON_S)
    if was_cancelled:
        assert shoppers.cancel("ann")
    shoppers.erase("ann")
    finish(shoppers)
    assert logged == set()
    assert probe.rejected == probe.writes
    assert paxos_island.lock("door").acquire(timeout_s=SOON_S)


def test_the_step_still_reports_its_cost_and_pauses_a_rate_limiter(
    paxos_island: Any, shoppers: Any, probe: Probe
) -> None:
    tokens = paxos_island.rate_limiter("llm", 10, period_s=3_600)
    start(shoppers, "cost")
    shoppers.erase("ann")
    finish(shoppers)
    assert tokens.usage() == [("", 7, 0)]
    assert [key for key, _ in tokens.pauses()] == [None]
    assert probe.rejected == ["acquire"]
