"""What starts, finishes and is recorded while an island stops, and if its program survives."""

import logging
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray.embedding import ownership, program, running, shutdown
from tests.embedding.stopping_jobs import LONG_GRACE_S, Job, other_client, start_stopping
from tests.support.soon import SOON_S, until


@pytest.fixture
def threads(tmp_path):
    with ThreadPoolExecutor() as pool:
        yield pool
        (tmp_path / "go").touch()


def test_clients_are_served_but_start_no_step_and_do_not_prolong_it(embed, tmp_path, threads):
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Job)["old"].run.options(run_id="1").start(tmp_path, "old")
    until((tmp_path / "old").exists)
    jobs = other_client(island)
    stopping = start_stopping(island, threads)

    def keep_calling():
        while True:
            jobs["busy"].add(0.02)

    for _ in range(3):
        threads.submit(keep_calling)
    jobs["new"].run.options(run_id="1").start(tmp_path, "new")
    jobs["message"].handle.send(tmp_path, "message")
    listening = jobs["listener"].listen.start()
    listening.signal("word", "hello")
    (tmp_path / "go").touch()
    stopping.result(SOON_S)
    assert not (tmp_path / "new").exists()
    assert not (tmp_path / "message").exists()
    restarted = embed().actors("jobs", Job)
    assert restarted.run("listener", listening.id).result(SOON_S) == "hello"
    for name in ("old", "new"):
        assert restarted.run(name, "1").result(SOON_S) == name
        assert (tmp_path / name).read_text() == "."
    until((tmp_path / "message").exists)


@pytest.mark.parametrize("detached", [False, True])
def test_a_step_starts_if_running_work_waits_for_it(
    embed, tmp_path, threads, monkeypatch, detached
):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0)
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Job)["a"].parent.options(run_id="1").start(tmp_path, detached)
    until((tmp_path / "parent").exists)
    stopping = start_stopping(island, threads)
    (tmp_path / "go").touch()
    stopping.result(SOON_S)
    assert embed().actors("jobs", Job).run("a", "1").result(SOON_S) == "child"
    assert (tmp_path / "parent").read_text() == "."


def test_pending_calls_finish(embed, monkeypatch, caplog):
    monkeypatch.setattr(running, "WRITES_TIMEOUT_S", 0)
    island = embed(grace_s=LONG_GRACE_S)
    job = island.actors("jobs", Job)["a"]
    calls = [job.add.remote(0.005) for _ in range(100)]
    island.shutdown()
    assert calls[-1].result() == 100
    assert "stopping island" not in caplog.text


def test_an_expired_grace_period_logs_what_is_lost(embed, tmp_path, threads, caplog):
    island = embed(grace_s=0.1)
    jobs = island.actors("jobs", Job)
    jobs["a"].run.options(run_id="1").start(tmp_path, "step")
    for _ in range(7):
        jobs["b"].handle.remote(tmp_path, "call")
    until(lambda: (tmp_path / "step").exists() and (tmp_path / "call").exists())
    island.shutdown()
    assert "step work in run '1' of jobs['a']" in caplog.text
    assert "dropped 7 unanswered calls" in caplog.text


def test_a_failed_client_call_gets_no_response(embed, tmp_path, threads):
    island = embed(grace_s=LONG_GRACE_S)
    own = island.actors("jobs", Job)["a"].handle.remote(tmp_path, "own")
    foreign = other_client(island)["b"].handle.remote(tmp_path, "foreign")
    until((tmp_path / "foreign").exists)
    stopping = start_stopping(island, threads)
    (tmp_path / "broken").touch()
    (tmp_path / "go").touch()
    stopping.result(SOON_S)
    with pytest.raises(OSError, match="the client is closed"):
        own.result(SOON_S)
    with pytest.raises(paxos_ray.IslandShutDown):
        foreign.result(SOON_S)


def test_held_failures_are_recorded_if_the_program_survives(embed, tmp_path, monkeypatch, caplog):
    jobs = embed().actors("jobs", Job, attempts=1)
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
    (tmp_path / "broken").touch()
    (tmp_path / "go").touch()
    runs = [
        jobs["a"].run.start(tmp_path, "plain", timeout_s=0.01),
        jobs["b"].run.start(tmp_path, "detached", detached=True),
    ]
    jobs["c"].handle.send(tmp_path, "message")
    jobs["c"].add.send()
    until(lambda: caplog.text.count("failed while the program is stopping") == 3)
    assert jobs["c"].add() == 1  # a call passes the held message, but a message does not
    assert [run.status().state for run in runs] == ["running"] * 2
    assert not jobs.status().dead

    monkeypatch.setattr(program.program_stop, "HOLD_S", 0)
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
    for run in runs:
        with pytest.raises(OSError, match="the client is closed"):
            run.result(SOON_S)
    until(lambda: jobs.status().dead)
    assert jobs["c"].add() == 3
    assert {(tmp_path / name).read_text() for name in ("plain", "detached", "message")} == {"."}


def test_steps_start_again_if_the_program_survives_its_grace_period(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(program.program_stop, "HOLD_S", 0.3)
    jobs = embed(grace_s=LONG_GRACE_S).actors("jobs", Job)
    (tmp_path / "go").touch()
    program.finish_running_work()
    assert jobs["a"].run.start(tmp_path, "late").result(SOON_S) == "late"


def test_a_stuck_log_handler_does_not_block_the_stop(embed, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(shutdown, "FLUSH_TIMEOUT_S", 0.1)
    released = threading.Event()
    failures = logging.getLogger("paxos_ray.failures")
    caplog.set_level(logging.WARNING, failures.name)
    monkeypatch.setattr(failures, "filters", [lambda _: not released.wait()])
    with pytest.raises(FileNotFoundError):
        embed().actors("jobs", Job)["a"].run(tmp_path / "missing", "step")
    embed().shutdown()
    released.set()
    assert "1 failure may be missing from the log" in caplog.text


def test_only_the_default_timeout_waits_for_a_stopping_owner(embed, tmp_path, threads, monkeypatch):
    monkeypatch.setattr(ownership, "STOPPING_TIMEOUT_S", 0)
    island = embed(grace_s=LONG_GRACE_S)
    directory = tmp_path / "state" / "shop"
    with pytest.raises(paxos_ray.StorageError) as raised:
        ownership.Ownership(directory, ownership.DefaultDeadline(0))
    assert f"paxos_ray.attach('shop', storage='{tmp_path}/state')" in str(raised.value)
    island._running.note_ending()
    with pytest.raises(paxos_ray.StorageError, match="still shutting down"):
        ownership.Ownership(directory, ownership.Deadline(0))
    waiting = threads.submit(ownership.Ownership, directory, ownership.DefaultDeadline(0))
    with pytest.raises(TimeoutError):
        waiting.result(0.3)
    island.shutdown()
    waiting.result(SOON_S).release()

    embed()._running.note_ending()
    with pytest.raises(paxos_ray.StorageError, match="still shutting down"):
        ownership.Ownership(directory, ownership.DefaultDeadline(0))


def test_grace_s_is_checked(embed):
    for bad in (-1, "30", None, True, float("nan")):
        with pytest.raises(paxos_ray.InvalidArgument, match="grace_s"):
            embed(grace_s=bad)
    assert embed(grace_s=float("inf")) is embed(grace_s=float("inf"))
    with pytest.raises(paxos_ray.NameTaken, match="grace_s"):
        embed(grace_s=1)


def test_a_call_behind_a_waiting_run_does_not_prolong_it(embed, threads, caplog):
    island = embed(grace_s=LONG_GRACE_S)
    jobs = island.actors("jobs", Job)
    jobs["a"].listen.remote()
    jobs["a"].add.remote()
    threads.submit(island.shutdown).result(SOON_S)
    assert "dropped 1 unanswered call " in caplog.text
