"""What the next owner of a folder finds after a stop, and after a crash."""

import subprocess
import threading

import pytest

import paxos_ray
from paxos_ray import step
from paxos_ray.durable.runtime.steps import step_runner
from paxos_ray.embedding import running
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord
from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, until

RESTARTS = 12  # more than any step or message survives deaths


class Work:
    """Everything hangs until the file `done` exists, and notes its start in the file `begun`."""

    def handle(self, folder):
        return hang(folder)

    @paxos_ray.workflow
    async def run(self, folder, detached):
        return await step.options(detached=detached)(hang, folder)


def hang(folder):
    import time

    stops = (folder / "stops").read_text()  # first, since the test stops the island after the note
    with (folder / "begun").open("a") as begun:
        begun.write(".")
    while not (folder / "done").exists():
        if (folder / "stops").read_text() != stops:
            raise OSError("its island has gone")
        time.sleep(0.005)
    return "done"


def states_of_attempts(island):
    attempts = island._client.read(query_of("work", Store.attempts, [])).result(SOON_S)
    return [AttemptRecord._make(fields).state for _, fields in attempts]


@pytest.mark.slow
@pytest.mark.parametrize("ends_itself", [True, False])
def test_orderly_stops_are_no_deaths(embed, tmp_path, monkeypatch, ends_itself):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0)
    begun, stops = tmp_path / "begun", tmp_path / "stops"
    begun.touch()
    stops.touch()
    work = embed().actors("work", Work)
    work["message"].handle.send(tmp_path)
    for key in ("plain", "detached"):
        work[key].run.options(run_id="1").start(tmp_path, key == "detached")
    for restart in range(1, RESTARTS):
        until(lambda: len(begun.read_text()) == 3 * restart, begun.read_text)  # noqa: B023
        with monkeypatch.context() as patch:
            if not ends_itself:  # as under uvicorn
                patch.setattr(running, "end_owner", lambda *_, **__: None)
            embed().shutdown()
        stops.write_text(str(restart))
        assert states_of_attempts(embed()) == ["lost"]  # before any host has started
        work = embed().actors("work", Work)
    (tmp_path / "done").touch()
    assert [work.run(key, "1").result(SOON_S) for key in ("plain", "detached")] == ["done"] * 2
    until(lambda: len(begun.read_text()) == 3 * RESTARTS)
    *lost, _ = work.run("detached", "1").steps()[0].attempts
    assert {(each.state, each.error) for each in lost} == {("lost", "its island was stopped")}
    assert embed().status().health == "healthy"


class Steps:
    @paxos_ray.workflow
    async def run(self, folder):
        for number in range(3):
            await step(note_until_stop, folder, number)


def note_until_stop(folder, number):
    import time

    with (folder / "begun").open("a") as begun:
        begun.write(str(number))
    while not (folder / "stopping").exists():
        time.sleep(0.005)


def test_a_stop_lets_a_running_step_finish_and_starts_no_other(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", SOON_S)
    island = embed()
    island.actors("steps", Steps, hosts=1)["a"].run.options(run_id="1").start(tmp_path)
    until((tmp_path / "begun").exists)
    services = island._running.hosts._services.values()

    def release():
        until(lambda: any(each.host.is_leaving for each in services))
        (tmp_path / "stopping").touch()

    threading.Thread(target=release).start()
    island.shutdown(4 * SOON_S)
    assert (tmp_path / "begun").read_text() == "0"
    embed().actors("steps", Steps).run("a", "1").result(SOON_S)
    assert (tmp_path / "begun").read_text() == "012"


HOLDER = """
    from paxos_ray import Limit, step

    def work(name):
        note(f"{sys.argv[1]} {name}")
        if sys.argv[1] == "first":
            time.sleep(3600)

    class Jobs:
        @paxos_ray.workflow
        async def run(self, name):
            await step.options(limit=name, detached=name == "detached")(work, name)

    island = paxos_ray.embed("shop", storage="state", session_ms=3_600_000)
    island.lock("lock").acquire()
    island.semaphore("semaphore", 1).acquire()
    limits = {name: Limit(at_once=1) for name in ("plain", "detached")}
    jobs = island.actors("jobs", Jobs, max_runs=2, limits=limits)
    runs = [jobs[name + sys.argv[1]].run.start(name) for name in limits]
    for run in runs:
        run.result()
"""


@pytest.mark.slow
def test_a_new_owner_releases_the_locks_and_permits_of_a_killed_one(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write("app.py", HOLDER)
        first = programs.start("app.py", "first")
        programs.await_note("first plain")
        programs.await_note("first detached")
        first.kill()
        first.wait()
        assert programs.start("app.py", "second").wait(SOON_S) == 0, programs.output
        assert sorted(programs.notes[2:]) == ["second detached"] * 2 + ["second plain"] * 2


CRASHER = """
    import signal
    from paxos_ray import step
    from paxos_ray.durable.runtime.detached import attempt_watch
    from paxos_ray.durable.workflows import steps
    from paxos_ray.durable.runtime import program_stop

    attempt_watch.MAX_LOST_PROCESSES = steps.MAX_LOSSES = 1
    program_stop.HOLD_S = 0

    def crash():
        os._exit(7)

    class Jobs:
        @paxos_ray.workflow
        async def run(self):
            try:
                await step.options(detached=sys.argv[1] == "detached")(crash)
            except paxos_ray.HostCrashed:
                return "given up"

    signal.signal(signal.SIGHUP, lambda *_: note("handled"))
    island = paxos_ray.embed("shop", storage="state")
    signal.raise_signal(signal.SIGHUP)
    while island._running.ownership.owner.is_ending:
        time.sleep(0.005)
    note(island.actors("jobs", Jobs)["a"].run.options(run_id="1").start().result())
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "detached"])
def test_a_crash_counts_even_after_a_signal_that_the_program_has_survived(tmp_path, kind):
    with Programs(tmp_path) as programs:
        programs.write("app.py", CRASHER)
        assert [programs.start("app.py", kind).wait(SOON_S) for _ in range(2)] == [7, 0]
        assert programs.notes == ["handled", "handled", "given up"]


def test_a_failed_start_keeps_the_record_of_an_orderly_exit(embed, monkeypatch):
    embed().shutdown()
    with monkeypatch.context() as patch:
        patch.setattr(running, "end_owner", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            embed()
    assert embed()._running.ownership.predecessor.is_ending


def test_orderly_stops_do_not_count_for_a_message_that_has_seen_two_crashes(
    embed, tmp_path, monkeypatch
):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0)
    begun, stops = tmp_path / "begun", tmp_path / "stops"
    begun.touch()
    stops.touch()
    work = embed().actors("work", Work, hosts=1)
    work["message"].handle.send(tmp_path)
    for start in range(1, 5):
        until(lambda: len(begun.read_text()) == start)  # noqa: B023
        with monkeypatch.context() as patch:
            if start <= 2:
                patch.setattr(running, "end_owner", lambda *_, **__: None)
                patch.setattr(running.RunningIsland, "note_ending", lambda _: None)
            embed().shutdown()
        stops.write_text(str(start))
        work = embed().actors("work", Work)
    until(lambda: len(begun.read_text()) == 5 or work.status().dead)
    (tmp_path / "done").touch()
    assert not work.status().dead


def convert(folder):
    if not (folder / "signalled").exists():
        try:
            subprocess.run(["sh", "-c", "kill -TERM $$"], check=True)
        finally:
            (folder / "signalled").touch()
    return "done"


async def convert_in_thread(folder):
    import asyncio

    return await asyncio.to_thread(convert, folder)


class Videos:
    @paxos_ray.workflow
    async def run(self, folder, is_async):
        return await step(convert_in_thread if is_async else convert, folder)


@pytest.mark.parametrize("is_async", [False, True])
def test_the_signal_that_stops_a_program_does_not_fail_a_step_through_its_subprocess(
    embed, tmp_path, monkeypatch, is_async
):
    monkeypatch.setattr(running, "STEPS_TIMEOUT_S", 0)
    monkeypatch.setattr(step_runner, "SIGNAL_WAIT_S", SOON_S)
    run = embed().actors("videos", Videos)["a"].run.options(run_id="1").start(tmp_path, is_async)
    until((tmp_path / "signalled").exists)
    with pytest.raises(paxos_ray.TimedOut):  # the program takes a moment to end
        run.result(0.3)
    embed().shutdown()
    assert embed().actors("videos", Videos).run("a", "1").result(SOON_S) == "done"


def test_that_step_fails_if_the_program_lives_on(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(step_runner, "SIGNAL_WAIT_S", 0.01)
    with pytest.raises(subprocess.CalledProcessError):
        embed().actors("videos", Videos)["a"].run(tmp_path, is_async=False)
