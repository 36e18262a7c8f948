"""The session of a Ray task or actor ends when its process and all its subprocesses have exited."""

import asyncio
import os
import signal
import subprocess
import time

import pytest
import ray

import paxos_ray
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.coordinator.relaying import lines
from paxos_ray.transport import relay_lines
from paxos_ray.transport.peer import try_connect
from paxos_ray.transport.process_exits import EXIT_TIMEOUT_S
from paxos_ray.transport.ray_calls import named
from paxos_ray.transport.worker_process import process_tree
from paxos_ray.wire.settings import COORDINATOR
from tests.support.soon import SOON_S, until
from tests.support.suspend import suspend

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

NAME = "dead-clients"


@pytest.fixture(scope="module")
def island(cluster):
    """An island whose sessions never expire during a test."""
    island = paxos_ray.launch(NAME, session_ms=3_600_000)
    yield island
    island.shutdown()


@ray.remote(num_cpus=0)
class Holder:
    def acquire(self, lock):
        self.island = paxos_ray.attach(NAME)
        self.island.lock(lock).acquire()
        return os.getpid()

    def await_report(self):
        """Wait until the relay has processed the report of this session."""
        until(lambda: any(not line.closed.done() for line in self.lines._reported))
        self.island.counter("after the report").increment()

    @property
    def lines(self):
        return self.island._client.link._relay_lines

    def delay_lines(self):
        async def connect_slowly(address):
            await asyncio.sleep(1)
            return await try_connect(address)

        relay_lines.try_connect = connect_slowly
        relay_lines.FIRST_LINE_TIMEOUT_S = SOON_S

    def close_line(self):
        shared_loop().call_soon_threadsafe(self.island._client.link.relay.line.close)

    def start(self, command, **options):
        """Run a shell command that prints the ID of a process, and return that ID."""
        self.child = subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, **options)
        return int(self.child.stdout.readline())

    def continue_child(self):
        """Send a line to the child, and return the next process ID that it prints."""
        self.child.stdin.write(b"\n")
        self.child.stdin.flush()
        pid = int(self.child.stdout.readline())
        self.child.wait()
        return pid

    def tree(self):
        return tuple(process_tree())


def call(method, *arguments, **options):
    return ray.get(method.remote(*arguments, **options), timeout=SOON_S)


def test_a_killed_actor_loses_its_lock(island):
    holder = Holder.remote()
    call(holder.acquire, "killed")
    ray.kill(holder)
    island.lock("killed").acquire(timeout_s=SOON_S)


@ray.remote(num_cpus=0, max_retries=1)
def take_and_crash_once(queue, attempts):
    with queue.taking() as job:
        if attempts.increment() == 1:
            os._exit(1)
        return job.value


def test_the_retry_of_a_crashed_task_gets_its_queue_item(island):
    queue = island.queue("crashes")
    queue.put("item")
    assert call(take_and_crash_once, queue, island.counter("attempts")) == "item"


@ray.remote(num_cpus=0)
class Writer:
    def migrate(self, folder):
        (folder / "started").touch()
        until((folder / "may finish").exists)
        (folder / "finished").touch()


@ray.remote(num_cpus=0, max_retries=0)
def migrate_under_lock(writer, folder):
    island = paxos_ray.attach(NAME)
    (folder / "pid").write_text(str(os.getpid()))
    with island.lock("session"), island.lock("migration").held(lease_ms=15_000, keep_alive=True):
        ray.get(writer.migrate.remote(folder))


def test_a_kept_lease_covers_the_actor_call_of_a_killed_task(island, tmp_path):
    writer, lock = Writer.remote(), island.lock("migration")
    migrate_under_lock.remote(writer, tmp_path)
    until((tmp_path / "started").exists)
    _, successor = lock.ask()
    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    island.lock("session").acquire(timeout_s=SOON_S)  # the island has confirmed the exit
    (tmp_path / "may finish").touch()
    until((tmp_path / "finished").exists)
    assert lock.state(successor)[0] == "waiting"
    until(lambda: lock.state(successor)[0] == "granted")


@ray.remote(num_cpus=0)
def acquire_and_return(path):
    paxos_ray.attach(NAME).lock("returned").acquire(on_lost=path.touch)


def test_a_holder_is_told_when_its_session_ends_with_its_task(island, tmp_path):
    """A thread that the task started may still be working."""
    call(acquire_and_return, tmp_path / "lost")
    island.lock("returned").acquire(timeout_s=SOON_S)
    until((tmp_path / "lost").exists)


def test_a_holder_is_watched_before_its_first_grant_even_if_its_line_is_slow(island):
    holder = Holder.remote()
    call(holder.delay_lines)
    call(holder.acquire, "slow line")
    ray.kill(holder)
    island.lock("slow line").acquire(timeout_s=SOON_S)


def test_a_restarted_actor_keeps_its_new_session(island):
    holder = Holder.options(max_restarts=1, max_task_retries=-1).remote()
    first = call(holder.acquire, "restarted")
    os.kill(first, signal.SIGKILL)
    assert call(holder.acquire, "restarted") != first
    time.sleep(EXIT_TIMEOUT_S)
    assert island.lock("restarted").holder() is not None


def test_a_restarted_coordinator_watches_the_existing_sessions(island):
    holder = Holder.remote()
    call(holder.acquire, "older")
    coordinator = named(COORDINATOR, NAME)
    pid = island.status().coordinator.pid
    ray.kill(coordinator, no_restart=False)
    until(lambda: island.status(timeout_s=SOON_S).coordinator.pid not in (pid, None))
    call(holder.await_report)
    ray.kill(holder)
    island.lock("older").acquire(timeout_s=SOON_S)


def test_locks_stay_while_the_holder_or_a_subprocess_may_be_running(island):
    cases = "disconnected", "paused", "daemon", "earlier child", "finished child"
    holders = {case: Holder.remote() for case in cases}
    survivors = [
        call(holders["earlier child"].start, "echo $$; exec sleep 600", start_new_session=True)
    ]
    pids = {case: call(holder.acquire, case) for case, holder in holders.items()}
    try:
        survivors.append(call(holders["daemon"].start, "setsid env -i sleep 600 & echo $!"))
        call(holders["finished child"].start, "echo $$")
        call(holders["disconnected"].close_line)
        call(holders["paused"].close_line)
        suspend(pids["paused"])
        for case in "daemon", "earlier child", "finished child":
            os.kill(pids[case], signal.SIGKILL)
        island.lock("finished child").acquire(timeout_s=SOON_S)
        time.sleep(lines.WATCH_S + 2 * EXIT_TIMEOUT_S)
        assert [case for case in cases if island.lock(case).holder() is None] == []
    finally:
        for pid in *survivors, pids["paused"]:
            os.kill(pid, signal.SIGKILL)


def test_a_lock_stays_for_a_process_that_an_earlier_child_starts_later(island):
    """For example, a process pool may be older than the actor's first use of an island."""
    holder = Holder.remote()
    command = "echo $$; read line; setsid sh -c 'echo $$; exec sleep 600' &"
    call(holder.start, command, stdin=subprocess.PIPE)
    call(holder.acquire, "grandchild")
    survivor = call(holder.continue_child)
    try:
        ray.kill(holder)
        with pytest.raises(paxos_ray.TimedOut):
            island.lock("grandchild").acquire(timeout_s=lines.WATCH_S)
    finally:
        os.kill(survivor, signal.SIGKILL)


def test_another_node_is_checked_by_a_task():
    alive, dead = Holder.remote(), Holder.remote()
    trees = [call(alive.tree), call(dead.tree)]
    node, _, pids, mark = trees[1]
    in_container = node, "another view", pids, mark
    ray.kill(dead)

    def check():
        return asyncio.run(lines._await_exits_in_task(node, [*trees, in_container]))

    assert until(lambda: any(exits := check()) and exits) == [False, True, False]
