"""Recurring jobs reuse their threads, because each new thread can pin memory in another arena."""

import threading

import pytest

from paxos_ray.citizen import pending_checkpoint
from paxos_ray.citizen.background import Background
from paxos_ray.citizen.digests import DigestMaker
from paxos_ray.citizen.snapshots.sender import SnapshotSender
from tests.citizen.requesting import begin_snapshot
from tests.support.soon import SOON_S, until


def write_checkpoint(voter):
    with voter.state.lock:
        voter.persistence._start_checkpoint()


def send_snapshot(voter):
    begin_snapshot(voter.endpoints)


JOBS = {
    "checkpoint": (write_checkpoint, pending_checkpoint.PendingCheckpoint, "_write"),
    "digest": (lambda voter: voter.digest(), DigestMaker, "make"),
    "snapshot": (send_snapshot, SnapshotSender, "_serialize"),
}


@pytest.mark.parametrize("kind", JOBS)
def test_a_recurring_job_keeps_its_thread_until_the_citizen_closes(voter, monkeypatch, kind):
    start, owner, name = JOBS[kind]
    method, threads = getattr(owner, name), []

    def note_thread(*arguments):
        threads.append(threading.current_thread())
        return method(*arguments)

    def is_idle():
        pools = voter.state.background._pools.values()
        return not any(pool._unfinished_jobs for pool in pools)

    monkeypatch.setattr(owner, name, note_thread)
    monkeypatch.setattr(SnapshotSender, "share", lambda *_: None)
    for _ in range(3):
        start(voter)
        until(is_idle)
    assert threads == [threads[0]] * 3
    assert threads[0].is_alive()
    voter.endpoints.citizen.close()
    until(lambda: not threads[0].is_alive())


@pytest.mark.may_log("a background job failed: sums")
def test_a_failed_job_is_logged_and_its_thread_takes_the_next(caplog):
    background, threads = Background(), []
    background.start("sums", lambda: 1 / 0)
    background.start("sums", lambda: threads.append(threading.current_thread())).result(SOON_S)
    assert "ZeroDivisionError" in caplog.text
    background.stop()
    until(lambda: not threads[0].is_alive())
    with pytest.raises(RuntimeError, match="stopped"):
        background.start("another kind", int)


def test_a_blocked_job_delays_neither_other_kinds_nor_its_spare_threads():
    background, release = Background(), threading.Event()
    blocked = background.start("slow", release.wait, max_threads=2)
    background.start("slow", int, max_threads=2).result(SOON_S)
    background.start("quick", int).result(SOON_S)
    background.stop()
    assert not blocked.done()
    release.set()
    blocked.result(SOON_S)
