"""A client's process is suspended until its session has expired. Then it repeats its pending
requests. What it held is lost, and it gets an error."""

import os
import signal
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import ray

from paxos_ray import Inside, Island, IslandShutDown, Lock, NotHeld, launch, recover
from paxos_ray.simulation import HistoryRecorder
from tests.island.majority_loss import await_lost, citizens
from tests.support.soon import SOON_S, until
from tests.support.suspend import suspend
from tests.support.witness import Witness

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SESSION_MS = 8_000


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"paused-{uuid.uuid4().hex[:8]}", session_ms=SESSION_MS)
    yield island
    island.shutdown()


@ray.remote(num_cpus=0, max_concurrency=2)
class Waiter:
    """A client in a process of its own, which waits for one object of each kind."""

    def __init__(self, island: Island, name: str) -> None:
        self.island, self.name = island, name

    def pid(self) -> int:
        return os.getpid()

    def wait(self) -> dict[str, Any]:
        island, name = self.island, self.name
        lock, election = island.lock(f"lock {name}"), island.election(f"election {name}")
        semaphore, queue = island.semaphore(f"semaphore {name}"), island.queue(f"queue {name}")
        barrier = island.barrier(f"barrier {name}")
        own, given = island.lock(f"own {name}"), island.lock(f"given {name}")
        with ThreadPoolExecutor(7) as threads:
            asked = {
                "lock": threads.submit(lock.acquire, timeout_s=SOON_S),
                "given": threads.submit(given.acquire, timeout_s=SOON_S),
                "semaphore": threads.submit(semaphore.acquire, timeout_s=SOON_S),
                "election": threads.submit(election.campaign, "again", timeout_s=SOON_S),
                "queue": threads.submit(queue.take, timeout_s=SOON_S),
                "barrier": threads.submit(barrier.enter, 2, timeout_s=SOON_S),
                "held": threads.submit(self.hold, own),
            }
            got: dict[str, Any] = {what: each.result(SOON_S) for what, each in asked.items()}
        lock.release(got["lock"])  # the new session holds it
        given.release(got["given"])
        semaphore.release(got["semaphore"])
        election.proclaim(got["election"], "leads")
        queue.acknowledge(got["queue"].delivery)
        barrier.exit(got["barrier"], timeout_s=SOON_S)
        return got

    def hold(self, lock: Any) -> str:
        try:
            with lock.held(timeout_s=SOON_S):
                until(lambda: lock.holder() is None)
        except NotHeld:
            return "lost"
        return "kept"


def test_a_waiting_client_asks_again_after_its_session_has_expired(island: Island) -> None:
    name = uuid.uuid4().hex
    lock, election = island.lock(f"lock {name}"), island.election(f"election {name}")
    semaphore, queue = island.semaphore(f"semaphore {name}"), island.queue(f"queue {name}")
    barrier, own = island.barrier(f"barrier {name}"), island.lock(f"own {name}")
    given = island.lock(f"given {name}")  # granted to the process while it is suspended
    held = [each.acquire(timeout_s=SOON_S) for each in (lock, semaphore, given)]
    term = election.campaign("first", timeout_s=SOON_S)
    waiter = Waiter.remote(island, name)
    pid = ray.get(waiter.pid.remote(), timeout=SOON_S)
    asked = waiter.wait.remote()
    lines = (lock.waiters, semaphore.waiters, election.candidates, queue.waiters, barrier.waiting)
    until(lambda: own.holder() and given.waiters() and all(line() for line in lines))
    suspend(pid)
    try:
        given.release(held[2])
        held[2] = given.acquire(timeout_s=SOON_S)
        until(lambda: not own.holder() and not any(line() for line in lines))
    finally:
        os.kill(pid, signal.SIGCONT)
    # All requests have been repeated.
    until(lambda: given.waiters() and all(line() for line in lines))
    given.release(held[2])
    lock.release(held[0])
    semaphore.release(held[1])
    election.resign(term)
    queue.put("item", timeout_s=SOON_S)
    inside = barrier.enter(2, timeout_s=SOON_S)
    barrier.exit(inside, timeout_s=SOON_S)
    got = ray.get(asked, timeout=SOON_S)
    assert got.pop("queue")[1:] == (1, "item", 0, 1)
    assert got == {
        "lock": 3,
        "given": 4,
        "semaphore": 3,
        "election": 3,
        "barrier": Inside(1, 2),
        "held": "lost",
    }
    assert election.leader()[:2] == (3, "leads")  # type: ignore[index]


def test_a_waiting_client_asks_again_if_a_recovery_has_lost_its_request(name: str) -> None:
    island = launch(name, session_ms=SESSION_MS)
    other = Witness("other", island, HistoryRecorder())
    held = Lock(other, "lock").acquire(timeout_s=SOON_S)
    lock = island.lock("lock")
    assert lock.ask(wait=False) == (False, None)  # its session begins before anything is lost
    island.settled(timeout_s=SOON_S)
    pids = list(citizens(island).items())
    suspend(pids[2][1])  # the minority misses what follows
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(lock.acquire, timeout_s=3 * SOON_S)  # also during the recovery
        until(lock.waiters)
        for _ in range(100):
            island.counter("count").increment(1)
        for _, pid in pids[:2]:
            os.kill(pid, signal.SIGKILL)
        os.kill(pids[2][1], signal.SIGCONT)
        await_lost(island.counter("count"))
        recover(name, accept_loss=True)
        assert not waiting.done()
        Lock(other, "lock").release(held)
        token = waiting.result(SOON_S)
        lock.release(token)
    assert lock.holder() is None
    other.close(IslandShutDown("the test is over"))
