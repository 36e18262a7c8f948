"""Programs that have used an island exit with status 0, and release what they held."""

import os
import signal
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray

from paxos_ray import Island, Lock, attach, launch
from paxos_ray.transport.peer import PendingCall
from tests.support.forked_program import run_program
from tests.support.soon import until

pytestmark = pytest.mark.slow

SOON_S = 60.0
LONG_MS = 10**8
"""Lifetime of a session: so long that none expires by itself during a test."""

BEGIN = """
import os, pickle, sys, threading, time
import ray, paxos_ray
ray.init(address=sys.argv[1], logging_level="ERROR", log_to_driver=False)
island = paxos_ray.attach(sys.argv[2])
count, name = island.counter("count"), sys.argv[3]
def aside(call):
    def run():
        try:
            call()
        except paxos_ray.RayNotInitialised:
            pass
    threading.Thread(target=run, daemon=True).start()
"""

PROGRAMS = {
    "log": "with island.log(timeout_s=60) as log:\n    count.increment()\n    next(log)",
    "open log": "log = island.log(timeout_s=60).__enter__()\ncount.increment()\nnext(log)",
    "waiting log": "aside(lambda: list(island.log()))",
    "watch": "watch = island.map('map').watch(timeout_s=60).__enter__()",
    "pending call": "count.increment.remote()",
    "idle client": "count.increment()",
    "read nearby": "count.value.options(consistency='eventual').remote().result(60)",
    "waiting status": "aside(lambda: island.status(digests=True))",
}

WAITERS = """
import asyncio, logging
jobs, lock, stock = island.queue(name), island.lock(name + " lock"), island.map(name + " map")
lock.acquire()
copy, entries, changes = stock.local_copy(), island.log().__enter__(), stock.watch()
def work():
    while True:
        try:
            with jobs.taking():
                pass
        except Exception:
            logging.exception("a job has failed")
def forever(call):
    while True:
        call()
def check_lock():
    assert lock.holder() is not None
async def check_lock_in_a_task():
    while True:
        assert await lock.holder.remote() is not None
class Order:
    @paxos_ray.workflow
    async def place(self):
        await paxos_ray.context().receive("never")
order = island.actors(name + " orders", Order, hosts=1)[1]
placed = order.place.start()
async def follow():
    async for _ in placed.follow():
        pass
async def wait_in_tasks():
    await asyncio.gather(placed, follow())
async def take_in_tasks():
    await asyncio.gather(jobs.take_async(), jobs.take_async())
for call in (
    jobs.take,
    work,
    lambda: asyncio.run(take_in_tasks()),
    lock.acquire,
    lambda: island.queue(name + " calls").call(1),
    lambda: island.barrier(name + " barrier").wait(2),
    lambda: list(island.election(name + " election").observe()),
    lambda: print(len(list(changes))),
    lambda: print(len(list(entries))),
    lambda: copy.wait_for(1, 600),
    lambda: forever(count.increment),
    lambda: forever(island.status),
    lambda: forever(check_lock),
    lambda: asyncio.run(check_lock_in_a_task()),
    lambda: forever(lambda: copy.get("a") or time.sleep(0.01)),
    order.place,
    lambda: paxos_ray.gather(order.place.remote()).result(),
    placed.result,
    lambda: list(placed.follow()),
    lambda: asyncio.run(wait_in_tasks()),
):
    threading.Thread(target=call, daemon=True).start()
while len(jobs.waiters()) < 4 or not lock.waiters():
    time.sleep(0.01)
# As on a busy machine, the threads have time to see the end of the session, and then of the client.
def close_slowly(client, error, close=type(lock.client).close):
    time.sleep(0.3)
    close(client, error)
    time.sleep(0.3)
type(lock.client).close = close_slowly
"""

END = {"program": "", "ray.shutdown": "\nray.shutdown()\nray.shutdown()"}


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"long-{uuid.uuid4().hex[:8]}", session_ms=LONG_MS, timeout_s=SOON_S)
    island.counter("count").increment(1, timeout_s=SOON_S)
    yield island
    island.shutdown()


def run(program: str, cluster: str, island: Island, name: str = "") -> str:
    """Run a program, check that it succeeds without errors or warnings, and return its output."""
    done = run_program(BEGIN + program, cluster, island.name, name)
    assert (done.returncode, done.stderr.decode()) == (0, "")
    return done.stdout.decode()


@pytest.mark.parametrize("end", END)
@pytest.mark.parametrize("what", PROGRAMS)
def test_a_program_exits_cleanly_whatever_it_has_used(
    cluster: str, island: Island, what: str, end: str
) -> None:
    run(PROGRAMS[what] + END[end], cluster, island)


def test_daemon_threads_that_wait_at_exit_print_nothing(
    cluster: str, island: Island, name: str
) -> None:
    assert run(WAITERS, cluster, island, name) == ""
    assert island.queue(name).waiters() == []
    island.retire(f"{name} orders")


@pytest.mark.parametrize("end", END)
def test_a_lock_held_by_a_program_is_released_when_it_exits(
    cluster: str, island: Island, end: str
) -> None:
    name = uuid.uuid4().hex
    hold = "print(island.lock(name).acquire())\ncount.increment.remote()"
    before = island.counter("count").value(timeout_s=SOON_S)
    assert run(hold + END[end], cluster, island, name) == "1\n"
    with island.lock(name).held(timeout_s=SOON_S) as token:
        assert token > 1
    assert island.counter("count").value(timeout_s=SOON_S) == before + 1


def test_a_program_exits_even_if_its_island_hangs(cluster: str, island: Island) -> None:
    hang = """
count.increment()
status = island.status()
pids = [status.coordinator_pid, *(citizen.pid for citizen in status.citizens)]
for pid in pids:
    os.kill(pid, signal.SIGSTOP)
count.increment.remote()
print(*pids)
"""
    pids = [int(pid) for pid in run("import signal\n" + hang, cluster, island).split()]
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
    assert len(pids) == 4
    island.counter("count").increment(1, timeout_s=SOON_S)


@pytest.mark.usefixtures("cluster")
def test_a_lock_held_by_a_task_is_released_when_it_returns(island: Island, tmp_path: Path) -> None:
    """Its worker process continues with other tasks. While something refers to a handle, what was
    acquired with it stays held."""

    @ray.remote(num_cpus=0)
    def leave(lock: Lock) -> int:
        return lock.acquire(timeout_s=SOON_S)

    @ray.remote(num_cpus=0)
    def keep(lock: Lock) -> int:
        sys.modules["kept"] = lock  # type: ignore[assignment]
        client, end_with_task = lock.client, lock.client._end_with_task

        def check() -> None:
            has_returned = client.link.is_idle()
            end_with_task()
            if has_returned and client.session is not None:
                del client._end_with_task
                (tmp_path / "spared").touch()

        client._end_with_task = check  # type: ignore[method-assign]
        return lock.acquire(timeout_s=SOON_S)

    class Actor:
        def hold(self, name: str, lock: str) -> int:
            return attach(name).lock(lock).acquire(timeout_s=SOON_S)

    left, kept, held = (island.lock(uuid.uuid4().hex) for _ in range(3))
    actor = ray.remote(num_cpus=0)(Actor).remote()
    ray.get(actor.hold.remote(island.name, held.name), timeout=SOON_S)
    ray.get(leave.remote(left), timeout=SOON_S)
    left.acquire(timeout_s=SOON_S)
    ray.get(keep.remote(kept), timeout=SOON_S)
    until((tmp_path / "spared").exists)
    assert kept.holder() is not None
    assert held.holder() is not None


@pytest.mark.usefixtures("cluster")
def test_a_lock_held_by_an_actor_is_released_when_it_exits(island: Island) -> None:
    class Actor:
        def hold(self, name: str, lock: str) -> int:
            return attach(name).lock(lock).acquire(timeout_s=SOON_S)

    lock = island.lock(uuid.uuid4().hex)
    actor = ray.remote(num_cpus=0)(Actor).remote()
    ray.get(actor.hold.remote(island.name, lock.name), timeout=SOON_S)
    del actor  # Ray ends it, as nothing refers to it any more
    assert lock.acquire(timeout_s=SOON_S) > 1


@pytest.mark.usefixtures("cluster")
def test_exiting_actors_end_their_sessions_with_distinct_task_ids(
    island: Island, tmp_path: Path
) -> None:
    """Ray would abort the coordinator if it ran two tasks with the same ID concurrently."""

    class Actor:
        def hold(self, name: str, lock: str) -> None:
            attach(name).lock(lock).acquire(timeout_s=SOON_S)
            construct = PendingCall.__init__

            def record(call, reference, peer, method) -> None:
                if method == "write":
                    (tmp_path / lock).write_text(reference.task_id().hex())
                construct(call, reference, peer, method)

            PendingCall.__init__ = record

    locks = [island.lock(uuid.uuid4().hex) for _ in range(2)]
    for lock in locks:
        actor = ray.remote(num_cpus=0)(Actor).remote()
        ray.get(actor.hold.remote(island.name, lock.name), timeout=SOON_S)
        del actor
        lock.acquire(timeout_s=SOON_S)
    until(lambda: all((tmp_path / lock.name).exists() for lock in locks))
    assert len({(tmp_path / lock.name).read_text() for lock in locks}) == len(locks)


FORK = """
count.increment()
pending, log, pickled = count.increment.remote(), island.log(), pickle.dumps(count)
calls = {
    "handle": lambda: copy.increment(1, timeout_s=60),
    "write": lambda: count.increment(1, timeout_s=60),
    "read": lambda: count.value(timeout_s=60),
    "session read": lambda: count.value.options(consistency="session").remote().result(60),
    "status": lambda: island.status(),
    "log": lambda: next(log),
    "new log": lambda: island.log(),
    "attach": lambda: paxos_ray.attach(sys.argv[2]),
    "shutdown": lambda: island.shutdown(),
}
import warnings; warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
pid = os.fork()
if not pid:
    copy = pickle.loads(pickled)
    for what, call in calls.items():
        try:
            call()
        except paxos_ray.ProcessForked as error:
            assert "spawn" in str(error)
            print(what, flush=True)
    os._exit(0)  # as multiprocessing does; Ray's own end hangs
assert os.waitpid(pid, 0)[1] == 0
print(count.increment(), island.lock(name).acquire())
"""


def test_calls_in_a_forked_process_raise_and_its_parent_continues(
    cluster: str, island: Island
) -> None:
    before = island.counter("count").value(timeout_s=SOON_S)
    lines = run(FORK, cluster, island, uuid.uuid4().hex).split("\n")
    calls = [
        "handle",
        "write",
        "read",
        "session read",
        "status",
        "log",
        "new log",
        "attach",
        "shutdown",
    ]
    assert lines == [*calls, f"{before + 3} 1", ""]


def test_ray_can_be_used_again_in_the_same_process(cluster: str, island: Island) -> None:
    again = """
count.increment()
log = island.log()
ray.shutdown()
calls = {
    "write": lambda: count.increment(1, timeout_s=60),
    "session read": lambda: count.value.options(consistency="session").remote().result(60),
    "status": lambda: island.status(),
    "scale": lambda: island.scale(4),
    "log": lambda: island.log(),
    "watch": lambda: next(island.map("map").watch(timeout_s=60)),
    "recover": lambda: island.recover(),
}
def expect(kind):
    for what, call in calls.items():
        try:
            print(what, call())
        except kind:
            pass
        except StopIteration:
            assert what == "watch"
expect(paxos_ray.RayNotInitialised)
ray.init(address=sys.argv[1], logging_level="ERROR", log_to_driver=False)
expect(paxos_ray.IslandShutDown)
print(paxos_ray.attach(sys.argv[2]).counter(name).increment())
"""
    assert run(again, cluster, island, uuid.uuid4().hex) == "1\n"


FORKED_DRIVER = """
import multiprocessing, sys, threading
import ray, paxos_ray
def hold():
    ray.init(address=sys.argv[1], logging_level="ERROR", log_to_driver=False)
    paxos_ray.attach(sys.argv[2]).lock(sys.argv[3]).acquire()
    sys.exit(3)
child = multiprocessing.get_context("fork").Process(target=hold)
starter = threading.Thread(target=child.start, daemon=True)  # as a pool replaces its workers
starter.start()
starter.join()
child.join()
print(child.exitcode)
"""


def test_a_forked_child_that_connects_to_ray_releases_its_lock(
    cluster: str, island: Island
) -> None:
    done = run_program(FORKED_DRIVER, cluster, island.name, "forked driver")
    assert done.stdout == b"3\n", done.stderr
    assert island.lock("forked driver").holder() is None
