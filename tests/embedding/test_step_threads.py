import threading

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.embedding import step_threads
from tests.durable import outside
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow


def take_lock():
    context().island.lock("kiln").acquire()


def hang_once():
    from tests.durable import outside

    outside.notes.append("begun")
    if len(outside.notes) == 1:
        outside.hold("first")
        outside.notes.append("returned")
    return "done"


def wait_for_all():
    from tests.durable import outside

    outside.notes.append("begun")
    outside.wait("all")


def nothing():
    return "done"


class Jobs:
    @paxos_ray.workflow
    async def run(self, function, **options):
        return await step.options(detached=True, **options)(functions()[function])


def functions():
    return {each.__name__: each for each in (take_lock, hang_once, wait_for_all, nothing)}


@pytest.fixture
def island(embed, monkeypatch):
    monkeypatch.setattr(step_threads, "POLL_INTERVAL_S", 0.1)
    yield embed(session_ms=3_600_000)
    outside.end_test()


@pytest.fixture
def jobs(island):
    return island.actors("jobs", Jobs, hosts=1)


def test_a_steps_session_and_client_close_with_it(island, jobs):
    jobs["a"].run.start("nothing").result(SOON_S)
    until(lambda: not island._running.hosts.processes.running_tags)
    sessions = island.status().leader.sessions
    jobs["a"].run.start("take_lock").result(SOON_S)
    island.lock("kiln").acquire(timeout_s=SOON_S)
    until(lambda: not island._running.hosts.processes.running_tags)
    assert island.status().leader.sessions <= sessions
    processes = island._running.hosts.processes
    assert not (processes.clients or processes.attempts or processes.ends)


def test_an_attempt_waits_for_the_thread_of_the_one_before(island, jobs, monkeypatch):
    tries, usual = [], step_threads._StepThread._try_start
    monkeypatch.setattr(
        step_threads._StepThread, "_try_start", lambda self: (usual(self), tries.append(None))
    )
    run = jobs["a"].run.start("hang_once", grace_s=0)
    outside.wait("first")
    assert run.restart_step("hang_once")
    until(lambda: len(tries) >= 5 or len(outside.notes) > 1)
    outside.release("first")
    assert run.result(SOON_S) == "done"
    assert outside.notes == ["begun", "returned", "begun"]


def test_an_attempt_fails_if_that_thread_never_returns(jobs, monkeypatch):
    monkeypatch.setattr(step_threads, "EARLIER_THREAD_TIMEOUT_S", 0.0)
    run = jobs["a"].run.start("hang_once", grace_s=0, attempts=1)
    outside.wait("first")
    assert run.restart_step("hang_once")
    with pytest.raises(paxos_ray.InvalidArgument, match="cannot kill its thread"):
        run.result(SOON_S)
    assert outside.notes == ["begun"]


def test_a_step_waits_until_the_system_has_a_thread(jobs, monkeypatch):
    refusals, usual = [], threading.Thread.start

    def start(thread):
        if "nothing" in thread.name and len(refusals) < 6:
            refusals.append(None)
            raise RuntimeError("can't start new thread")
        usual(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    assert jobs["a"].run.start("nothing").result(SOON_S) == "done"
    assert len(refusals) == 6


def test_many_steps_run_concurrently_and_poll_less_often(island, jobs):
    runs = [jobs[number].run.start("wait_for_all") for number in range(30)]
    until(lambda: len(outside.notes) == 30)
    assert island._running.hosts.processes.poll_s > step_threads.POLL_INTERVAL_S
    outside.event("all").set()
    assert [run.result(SOON_S) for run in runs] == [None] * 30


def test_silence_is_noticed_also_among_many_steps(jobs, monkeypatch):
    monkeypatch.setattr(step_threads, "_STEPS_PER_INTERVAL", 0.001)
    run = jobs["a"].run.start("hang_once", silence_s=0.1, grace_s=0, attempts=1)
    with pytest.raises(TimeoutError, match="without a checkpoint"):
        run.result(SOON_S)


def test_ray_options_are_ignored_with_one_warning(jobs, caplog):
    for _ in range(2):
        assert jobs["a"].run.start("nothing", ray_options={"num_gpus": 8}).result(SOON_S) == "done"
    assert caplog.text.count("ray_options of the step nothing have no effect") == 1


def test_a_copy_does_not_wait_for_the_thread_of_its_original(
    embed, island, jobs, tmp_path, monkeypatch
):
    monkeypatch.setattr(step_threads, "EARLIER_THREAD_TIMEOUT_S", 0.0)
    jobs["a"].run.options(run_id="1").start("hang_once", attempts=1)
    until(lambda: outside.notes)
    copy = embed("copy", from_backup=island.backup(tmp_path).url, hold=False)
    assert copy.actors("jobs", Jobs).run("a", "1").result(SOON_S) == "done"
