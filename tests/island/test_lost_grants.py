"""Holders on Ray that are paused, cut off from the island, or have their grant revoked."""

import os
import signal
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray

from paxos_ray import Island, NotHeld, OutcomeUnknown, launch
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

SESSION_MS = 4_000

LEADER = """
import sys, threading, ray, paxos_ray
ray.init(sys.argv[1])
island = paxos_ray.attach(sys.argv[2])
stop = threading.Event()
island.lock("plain").acquire()
try:
    with island.election("paused").leading("old", on_lost=stop.set):
        print("leading", flush=True)
        stop.wait()
except paxos_ray.NotHeld:
    island.lock("until exit").acquire(on_lost=lambda: print("called at exit"))
    print("stopped")
"""


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    island = launch(f"island-{uuid.uuid4().hex[:8]}", session_ms=SESSION_MS, progress=False)
    yield island
    island.shutdown()


def test_a_paused_leader_stops_when_it_resumes(
    cluster: str, island: Island, tmp_path: Path
) -> None:
    output = tmp_path / "output"
    with output.open("w") as file:
        command = [sys.executable, "-c", LEADER, cluster, island.name]
        leader = subprocess.Popen(command, stdout=file, stderr=file)
    try:
        until(lambda: "leading\n" in output.read_text() or leader.poll() is not None)
        leader.send_signal(signal.SIGSTOP)
        with island.election("paused").leading("new", timeout_s=SOON_S):
            leader.send_signal(signal.SIGCONT)
            assert leader.wait(SOON_S) == 0, output.read_text()
    finally:
        leader.kill()
        leader.wait()
    text = output.read_text()
    assert "lost election 'paused' (term 1)" in text
    assert "has lost lock 'plain' (token 1): its session ended" in text
    assert "stopped" in text
    assert "until exit" not in text
    assert "called at exit" not in text


def test_a_holder_that_is_cut_off_is_told_and_can_still_release(
    island: Island, caplog: pytest.LogCaptureFixture
) -> None:
    lost = threading.Event()
    lock = island.lock("cut off")
    pids = [citizen.pid for citizen in island.status().citizens]
    token = lock.acquire(on_lost=lost.set)
    assert not lost.wait(SESSION_MS / 1_000)  # keepalives count as renewals
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        assert lost.wait(SOON_S)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    assert "lock 'cut off' (token 1): its session was not renewed in time" in caplog.text
    try:
        lock.release(token, timeout_s=SOON_S)
    except NotHeld, OutcomeUnknown:  # a slow machine may resume the citizens too late
        until(lambda: "has lost lock 'cut off'" in caplog.text)
    assert lock.holder(timeout_s=SOON_S) is None


def test_a_task_is_told_that_its_permit_was_revoked(island: Island) -> None:
    @ray.remote(num_cpus=0)
    def hold(semaphore):
        lost = threading.Event()
        semaphore.acquire(on_lost=lost.set)
        return lost.wait(SOON_S)

    semaphore = island.semaphore("revoked")
    told = hold.remote(semaphore)
    semaphore.revoke(until(semaphore.holders)[0][0])
    assert ray.get(told)


def test_a_consumer_is_told_that_its_lease_is_running_out(island: Island) -> None:
    lost = threading.Event()
    jobs = island.queue("jobs")
    jobs.put("paint")
    jobs.take(lease_ms=500, on_lost=lost.set)
    assert lost.wait(SOON_S)
    with jobs.taking(timeout_s=SOON_S) as job:
        assert job.attempts == 2


def test_a_callback_does_not_keep_a_finished_tasks_session_open(island: Island) -> None:
    @ray.remote(num_cpus=0)
    def hold(lock):
        return lock.acquire(on_lost=print)

    lock = island.lock("left behind")
    assert ray.get(hold.remote(lock)) == 1
    with lock.held(timeout_s=SOON_S) as token:
        assert token == 2
