"""Histories of standard objects on a real Ray, whose leader is killed. They must pass the same
checks as in the simulation."""

import os
import signal
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from paxos_ray import (
    Barrier,
    Counter,
    Election,
    Island,
    IslandShutDown,
    List,
    Lock,
    Map,
    Queue,
    Semaphore,
    Sequence,
    Set,
    TimedOut,
    launch,
)
from paxos_ray.handles import acquisition
from paxos_ray.machines.errors import MachineError
from paxos_ray.simulation import HistoryRecorder
from tests.simulator.workloads.object_schedule import STATE_QUERIES
from tests.simulator.workloads.random_calls import (
    PARTIES,
    ClientKnowledge,
    random_query,
    random_write,
    setup_calls,
)
from tests.support.soon import PAUSE_S, await_status, is_whole
from tests.support.witness import Log, Witness, judge, refuses_what_is_planted

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SOON_S = 90.0
CLIENTS = 4
CALLS = 120
"""How many calls are answered, at least, before, between and after the deaths of two leaders."""

LEASE_MS = 30
"""So short that some leases expire before the object is released."""

HANDLES: dict[str, Any] = {
    "barrier": Barrier,
    "counter": Counter,
    "election": Election,
    "list": List,
    "lock": Lock,
    "map": Map,
    "queue": Queue,
    "semaphore": Semaphore,
    "sequence": Sequence,
    "set": Set,
}
SETUP: dict[str, Any] = {"counter": [("increment", (0,))]}
CALLED = {
    ("lock", "acquire"): "ask",
    ("semaphore", "acquire"): "ask",
    ("election", "campaign"): "stand",
    ("queue", "take"): "ask",
    ("queue", "put"): "offer",
}
"""The name of a method on the handle, where it differs from that of the machine."""


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"histories-{uuid.uuid4().hex[:8]}")
    yield island
    island.shutdown()


def kill_leader(island: Island) -> None:
    """Kill the leader, once all citizens are alive, so that a majority remains."""
    status = await_status(island, is_whole)
    assert status.leader_pid is not None
    os.kill(status.leader_pid, signal.SIGKILL)


class Worker:
    """One client's calls of the object, chosen at random. Some are made before the previous ones
    complete."""

    def __init__(self, kind: str, name: str, witness: Witness) -> None:
        self._kind = kind
        self._random = Random(witness.name)
        self._known = ClientKnowledge(witness.name, LEASE_MS, self._random)
        self._handle = HANDLES[kind](witness, name)
        self._open: list[tuple[str, tuple[Any, ...], Any]] = []

    def prepare(self) -> None:
        for method, arguments in SETUP.get(self._kind) or setup_calls(self._kind):
            self._call(method, arguments)
        self._collect()

    def act(self) -> None:
        drawn = self._random.random()
        if drawn < 0.2:
            getattr(self, f"_wait_{self._kind}", self._query)()
        elif drawn < 0.4:
            self._query()
        else:
            self._call(*self._choose())
        if len(self._open) > 2 or self._random.random() < 0.7:
            self._collect()

    def last(self) -> None:
        """Read the final state."""
        self._collect()
        for method, *arguments in STATE_QUERIES.get(self._kind, (("value",),)):
            getattr(self._handle, method).remote(*arguments).result(SOON_S)

    def _choose(self) -> tuple[str, tuple[Any, ...]]:
        if self._kind != "counter":
            return random_write(self._kind, self._known)
        pick = self._random.choice
        if self._random.random() < 0.7:
            return "increment", (pick((1, 2, 3)),)
        return "compare_and_set", (pick(range(200)), pick(range(200)))

    def _call(self, method: str, arguments: tuple[Any, ...]) -> None:
        called = CALLED.get((self._kind, method), method)
        response = getattr(self._handle, called).remote(*arguments)
        self._open.append((method, arguments, response))

    def _collect(self) -> None:
        for method, arguments, response in self._open:
            with suppress(MachineError):
                self._known.learn(method, arguments, response.result(SOON_S))
        self._open.clear()

    def _query(self) -> None:
        method, arguments = "value", ()
        if self._kind != "counter":
            method, arguments = random_query(self._kind, self._known)
        self._open.append(("query", (), getattr(self._handle, method).remote(*arguments)))

    # -- calls that wait: some time out before an election is over ---------------------------------

    def _limit_s(self) -> float:
        return self._random.choice((0.0, 0.1, 1.0))

    def _hold(self, holding: Any) -> None:
        with suppress(TimedOut, MachineError), holding:
            self._query()
            self._collect()

    def _wait_lock(self) -> None:
        self._hold(self._handle.held(timeout_s=self._limit_s(), label=self._known.client))

    def _wait_semaphore(self) -> None:
        self._hold(self._handle.held(timeout_s=self._limit_s()))

    def _wait_election(self) -> None:
        self._hold(self._handle.leading(self._known.client, timeout_s=self._limit_s()))

    def _wait_barrier(self) -> None:
        with suppress(TimedOut, MachineError):
            self._handle.wait(PARTIES, timeout_s=self._limit_s())

    def _wait_queue(self) -> None:
        if self._random.random() < 0.5:
            self._hold(self._handle.taking(timeout_s=self._limit_s()))
        else:
            with suppress(TimedOut):
                self._handle.put(f"{self._known.client} waits", timeout_s=self._limit_s())


@pytest.mark.parametrize("kind", sorted(HANDLES))
def test_histories_are_linearizable_while_leaders_are_killed(
    island: Island, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acquisition, "CLAIM_MS", 3_600_000)  # see `as_modeled`
    name = f"{kind}-{uuid.uuid4().hex[:8]}"
    log, recorder = Log(island), HistoryRecorder()
    witnesses = [Witness(f"{kind} {n}", island, recorder) for n in range(CLIENTS)]
    try:
        workers = [Worker(kind, name, witness) for witness in witnesses]
        for worker in workers:
            worker.prepare()
        with WorkerThreads(workers) as threads:
            for _ in range(2):
                threads.has_done(CALLS)
                kill_leader(island)
            threads.has_done(CALLS)
        for witness in witnesses:
            witness.finish()
        workers[0].last()
        witnesses[0].finish()
        end = max(witness.seen for witness in witnesses if witness.seen is not None)
        operations = judge(name, kind, witnesses, recorder, log.until(end))
    finally:
        for witness in witnesses:
            witness.close(IslandShutDown("the test is over"))
    assert len(operations) >= 3 * CALLS
    refuses_what_is_planted(operations, kind, Random(kind))
    assert len({citizen.digest for citizen in island.settled(SOON_S).citizens}) == 1


class WorkerThreads:
    """Runs each of `workers` in a thread of its own, until the end of the `with`."""

    def __init__(self, workers: list[Worker]) -> None:
        self._done = threading.Semaphore(0)
        self._stop = threading.Event()
        self._failures: list[BaseException] = []
        self._threads = [
            threading.Thread(target=self._run, args=(worker.act,)) for worker in workers
        ]

    def __enter__(self) -> WorkerThreads:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(SOON_S)
        assert not self._failures, self._failures

    def has_done(self, times: int) -> None:
        """Wait until the workers have acted `times` more times."""
        deadline = time.monotonic() + SOON_S
        for _ in range(times):
            assert self._done.acquire(timeout=max(0.0, deadline - time.monotonic()))
            assert not self._failures, self._failures

    def _run(self, act: Callable[[], None]) -> None:
        try:
            while not self._stop.is_set():
                act()
                self._done.release()
                self._stop.wait(PAUSE_S)
        except BaseException as failure:  # noqa: BLE001 - checked above
            self._failures.append(failure)
