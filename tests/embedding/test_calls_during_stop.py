"""Other processes' calls around a stop: none is cut short, reordered or failed by it."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray.durable.runtime import held_calls, program_stop
from paxos_ray.embedding import running, signals
from tests.embedding.stopping_jobs import (
    LONG_GRACE_S,
    Job,
    other_client,
    start_stopping,
)
from tests.support.soon import SOON_S, until


class Picky(Job):
    def reject(self, folder, seconds=0.006):
        time.sleep(seconds)
        with (folder / "rejections").open("a") as rejections:
            rejections.write(".")
        raise ValueError("bad coupon")

    @paxos_ray.query
    def total(self):
        return self.count


@pytest.fixture
def threads(tmp_path):
    with ThreadPoolExecutor() as pool:
        yield pool
        for folder in (tmp_path, *tmp_path.glob("later")):
            (folder / "go").touch()


def rejections(folder):
    return (folder / "rejections").stat().st_size if (folder / "rejections").exists() else 0


def start_draining(island, folder, threads):
    island.actors("jobs", Picky)["old"].run.start(folder, "old")
    until((folder / "old").exists)
    return start_stopping(island, threads)


def test_a_call_that_starts_can_finish_and_later_ones_wait(embed, tmp_path, threads, monkeypatch):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0.2)
    later = tmp_path / "later"
    later.mkdir()
    island = embed(grace_s=LONG_GRACE_S)
    stopping = start_draining(island, tmp_path, threads)
    jobs = other_client(island)
    jobs["a"].handle.remote(later, "first")
    jobs["a"].handle.remote(later, "second")
    until((later / "first").exists)
    (tmp_path / "go").touch()
    with pytest.raises(TimeoutError):
        stopping.result(0.8)
    until(lambda: island._running.shutdown._is_finishing)
    jobs["b"].handle.send(later, "message")
    jobs["b"].add.remote()
    assert jobs["c"].total(timeout_s=SOON_S) == 0
    (later / "go").touch()
    stopping.result(SOON_S)
    assert {path.name for path in later.iterdir()} == {"first", "go"}


def test_a_call_does_not_start_without_time_to_finish(embed, tmp_path, threads):
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Picky)["a"].add()
    jobs = other_client(island)
    start_draining(island, tmp_path, threads)
    island._running.shutdown._grace.at -= 0.6 * LONG_GRACE_S
    jobs["b"].reject.remote(tmp_path)  # its duration is unknown
    assert jobs["a"].add(timeout_s=SOON_S) == 2
    guard, *_ = island._running.shutdown.state.guards
    guard._turns.totals["add"].longest_s = LONG_GRACE_S / 4
    with pytest.raises(paxos_ray.TimedOut):
        jobs["a"].add(timeout_s=0.3)
    assert not rejections(tmp_path)


@pytest.mark.parametrize("is_dying", [False, True])
def test_own_calls_wait_only_if_a_signal_will_kill_the_program(embed, monkeypatch, is_dying):
    monkeypatch.setattr(signals, "is_dying", lambda: is_dying)
    island = embed(grace_s=LONG_GRACE_S)
    job = island.actors("jobs", Picky)["a"]
    job.add()
    island._running.shutdown.await_grace()
    call = job.add.remote()
    if is_dying:
        with pytest.raises(paxos_ray.TimedOut):
            call.result(0.3)
        island._running.resume()
    assert call.result(SOON_S) == 2


@pytest.fixture
def late(embed, tmp_path, threads, monkeypatch):
    """A client's group, after a failed call whose delay does not end by itself."""
    monkeypatch.setattr(program_stop, "NOTICE_DELAY_S", LONG_GRACE_S)
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0.1)
    embed().actors("jobs", Picky)["a"].add()
    jobs = other_client(embed())
    jobs["a"].reject.remote(tmp_path)
    until(lambda: rejections(tmp_path))
    yield jobs
    embed().shutdown()  # this releases the threads


def test_a_late_failure_delays_only_its_own_client(embed, late, tmp_path):
    assert other_client(embed())["a"].add(timeout_s=SOON_S) == 2
    late["a"].reject.remote(tmp_path, 0)
    time.sleep(0.3)
    assert rejections(tmp_path) == 1  # otherwise, a stop would repeat both calls out of order


FOLLOW_UPS = {
    "call": lambda jobs: jobs["a"].add(),
    "query": lambda jobs: jobs["a"].total(),
    "message": lambda jobs: jobs["a"].add.send(),
    "start": lambda jobs: jobs["a"].listen(),
    "deletion": lambda jobs: jobs.delete("a"),
}


@pytest.mark.parametrize("follow_up", FOLLOW_UPS)
def test_nothing_that_a_client_does_overtakes_its_late_failure(embed, late, threads, follow_up):
    following = threads.submit(FOLLOW_UPS[follow_up], late)
    time.sleep(0.3)
    assert follow_up == "message" or not following.done()
    jobs = embed().actors("jobs", Picky)
    assert jobs.inspect("a").attributes["count"] == 1
    assert not list(jobs.runs())


def test_a_worker_in_serve_forever_does_not_delay_failures(embed, tmp_path, threads, monkeypatch):
    monkeypatch.setattr(program_stop, "NOTICE_DELAY_S", LONG_GRACE_S)
    island = embed()
    island.actors("jobs", Picky)

    def call():
        try:
            until(lambda: island._running.shutdown.state._is_main_thread_idle)
            other_client(island)["a"].reject(tmp_path, timeout_s=SOON_S)
        finally:
            island.shutdown()

    calling = threads.submit(call)
    island.serve_forever()
    assert isinstance(calling.exception(), ValueError)


def test_late_failures_are_recorded_in_order(embed, tmp_path):
    embed().actors("jobs", Picky)
    job = other_client(embed())["a"]
    calls = [job.add.remote() if n % 4 == 3 else job.reject.remote(tmp_path) for n in range(12)]
    assert [call.result(SOON_S) for call in calls[3::4]] == [1, 2, 3]
    assert sum(isinstance(call.error, ValueError) for call in calls) == rejections(tmp_path) == 9


def test_a_failure_just_before_the_signal_is_not_recorded(embed, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0.1)
    embed().actors("jobs", Picky)["a"].add()
    state = embed()._running.shutdown.state
    add = held_calls.HeldCalls._add

    def add_and_stop(calls, late):
        add(calls, late)
        state.holds_failures = state.is_certain = True

    monkeypatch.setattr(held_calls.HeldCalls, "_add", add_and_stop)
    call = other_client(embed())["a"].reject.remote(tmp_path)
    until(lambda: "call jobs['a'].reject failed while the program is stopping" in caplog.text)
    embed().shutdown()
    with pytest.raises(paxos_ray.IslandShutDown):
        call.result(SOON_S)
