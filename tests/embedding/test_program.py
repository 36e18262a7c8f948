"""An embedded island is a guest: its program exits, receives signals and forks as it would
without."""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
import threading

import pytest

import paxos_ray
from paxos_ray.embedding.signals import _get_handler as native_getsignal
from paxos_ray.machines.classes.checkpoints import Checkpoints
from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, until

BUSY = """
    import asyncio, signal, threading
    from paxos_ray import step

    def hang(name):
        note(name)
        try:
            while True:
                time.sleep(0.01)
                if name == "detached" and paxos_ray.context().is_cancelled:
                    note("cancelled")
        finally:
            note("unwound")

    async def hang_in_thread():
        await asyncio.to_thread(hang, "thread")

    class Work:
        def turn(self):
            hang("turn")

        def count(self):
            return "counted"

        @paxos_ray.workflow
        async def run(self):
            await asyncio.gather(
                step(hang, "step"),
                step(hang_in_thread),
                step.options(detached=True)(hang, "detached"),
            )

    def reraise(number, _):  # as uvicorn does
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    if sys.argv[1] == "reraise":
        signal.signal(signal.SIGTERM, reraise)
    island = paxos_ray.embed("shop", storage="state")
    work = island.actors("work", Work)
    work["a"].turn.send()
    work["b"].run.start()
    while not os.path.exists("notes") or len(open("notes").readlines()) < 4:
        time.sleep(0.01)
    if sys.argv[1] == "return":
        from paxos_ray.embedding import program, running
        running.WRITES_TIMEOUT_S, program.EXIT_TIMEOUT_S = 60, 240  # for the last increment
        def late():
            threading.main_thread().join()
            note(work["c"].count())
            island.counter("sold").increment.remote()
        threading.Thread(target=late).start()
    else:
        note("ready")
        try:
            island.serve_forever()
        except KeyboardInterrupt:
            sys.exit(3)
"""


@pytest.fixture
def programs(tmp_path):
    with Programs(tmp_path) as programs:
        yield programs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "number", "code"),
    [
        ("return", None, 0),
        ("wait", signal.SIGINT, 3),
        ("wait", signal.SIGTERM, -signal.SIGTERM),
        ("wait", signal.SIGHUP, -signal.SIGHUP),
        ("reraise", signal.SIGTERM, -signal.SIGTERM),
    ],
)
def test_a_program_exits_with_one_warning_while_all_its_work_hangs(
    programs, embed, how, number, code
):
    programs.write("app.py", BUSY)
    program = programs.start("app.py", how)
    if number is not None:
        programs.await_note("ready")
        program.send_signal(number)
    assert program.wait(SOON_S) == code
    (warning,) = programs.output.splitlines()
    assert "interrupted 3 steps" in warning
    assert "message work['a'].turn" in warning
    assert programs.notes[4:] == ["ready" if number else "counted"]
    island = embed()
    assert island._running.ownership.predecessor.is_ending
    assert island.counter("sold").value() == (0 if number else 1)


FINISHING = """
    import asyncio
    from paxos_ray import step
    from paxos_ray.embedding import program, running

    running.STEPS_TIMEOUT_S = program.EXIT_TIMEOUT_S = 200
    island = paxos_ray.embed("shop", storage="state")

    def await_stop(name):
        note(name)
        while paxos_ray.attach("shop")._running.server.running and sys.argv[1] == "first":
            time.sleep(0.005)

    def fail():
        await_stop("detached")
        open("failed", "w").close()
        assert sys.argv[1] != "first"

    def count():
        await_stop("plain")
        while not os.path.exists("failed"):
            time.sleep(0.005)
        return paxos_ray.attach("shop").counter("sold").value()

    async def count_in_thread():
        return await asyncio.to_thread(count)

    class Work:
        @paxos_ray.workflow
        async def run(self):
            return await asyncio.gather(step(count_in_thread), step.options(detached=True)(fail))

    run = island.actors("work", Work)["a"].run.options(run_id="1").start()
    if sys.argv[1] == "second":
        note(run.result())
    while not os.path.exists("notes") or len(open("notes").readlines()) < 2:
        time.sleep(0.005)
"""


@pytest.mark.slow
def test_an_exiting_program_records_step_results_but_not_failures(programs):
    programs.write("app.py", FINISHING)
    for which in ("first", "second"):
        assert programs.start("app.py", which).wait(SOON_S) == 0
    assert programs.notes[2:] == ["detached", "[0, None]"]


def test_the_handlers_of_signals_are_put_back(embed):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN), signal.getsignal(signal.SIGTERM)
    try:
        island = embed()
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        assert signal.getsignal(signal.SIGTERM) is before[1]
        assert native_getsignal(signal.SIGTERM) != before[1]
        island.shutdown()
        assert native_getsignal is sys.modules["_signal"].getsignal
        assert signal.getsignal(signal.SIGTERM) is before[1]
    finally:
        signal.signal(signal.SIGHUP, before[0])


@paxos_ray.replicated
class Probe:
    def thread(self):
        import threading

        return threading.current_thread().name

    def hang(self, folder):
        import pathlib
        import time

        pathlib.Path(folder, "begun").touch()
        while not pathlib.Path(folder, "done").exists():
            time.sleep(0.005)


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_a_stuck_replicated_method_does_not_block_the_shutdown(embed, tmp_path):
    island = embed()
    probe = island.deploy("probe", Probe)
    assert probe.thread() != threading.main_thread().name
    response = probe.hang.remote(str(tmp_path))
    until((tmp_path / "begun").exists)
    with pytest.raises(paxos_ray.TimedOut, match="did not close its files"):
        island.shutdown(0.1)
    with pytest.raises(paxos_ray.IslandShutDown):
        response.result(SOON_S)
    (tmp_path / "done").touch()
    assert embed(timeout_s=SOON_S).counter("sold").increment() == 1


@paxos_ray.replicated
class Shelf:
    def __init__(self):
        self.rows = []

    def add(self, count):
        self.rows += [[number] for number in range(count)]
        return len(self.rows)


def test_large_objects_and_digests_start_no_process(embed, monkeypatch):
    started = []
    monkeypatch.setattr(os, "fork", lambda: started.append("fork"))
    monkeypatch.setattr(subprocess, "Popen", lambda *command, **_: started.append(command))
    monkeypatch.setattr(Checkpoints, "needs_own_process", True)
    for total in (20_000, 40_000):
        island = embed(quota_bytes=10**9)
        shelf = island.deploy("shelf", Shelf)
        assert [shelf.add(1_000) for _ in range(20)][-1] == total
        assert island.status(digests=True).citizens[0].digest
        island.shutdown()
    assert not started


FORKING = """
    import multiprocessing, pathlib, signal

    class Tally:
        count = 0

        def add(self):
            self.count += 1
            return self.count

    def journals():
        return {each.name: each.stat().st_ino for each in pathlib.Path("state").glob("*/*-wal")}

    limits = paxos_ray.Limits(cache_bytes=20_000)
    island = paxos_ray.embed("shop", storage="state", limits=limits)
    tallies = island.actors("tallies", Tally)
    paxos_ray.gather(*[tallies[key].add.remote() for key in range(300)]).result()
    island.shutdown()
    island = paxos_ray.embed("shop", storage="state", limits=limits)
    island.actors("tallies", Tally)[250].add()
    before = journals()
    assert len(before) == 2

    if os.fork() == 0:
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
        for call in (island.counter("sold").increment, island.status, island.serve_forever):
            try:
                call()
            except paxos_ray.ProcessForked as error:
                note(type(error).__name__)
        island.shutdown()
        try:
            paxos_ray.embed("shop", storage="state", timeout_s=0)
        except paxos_ray.StorageError as error:
            note(f"process {os.getppid()}" in str(error))
        del island
        sys.exit()
    assert os.wait()[1] == 0
    note(before == journals())

    for _ in range(10):
        worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=[3600])
        worker.start()
        worker.terminate()
        worker.join()

    options = {"storage": "other"}
    worker = multiprocessing.get_context("fork").Process(
        target=paxos_ray.embed, args=["other"], kwargs=options
    )
    worker.start()
    worker.join()
    note(paxos_ray.embed("other", **options)._running.ownership.predecessor.is_ending)

    island.counter("sold").increment()
    if os.fork() == 0:
        island = paxos_ray.embed("shop", storage="state", limits=limits, timeout_s=90)
        note((island.counter("sold").increment(), island.actors("tallies", Tally)[250].add()))
        island.shutdown()
        note("done")
    os._exit(0)
"""


@pytest.mark.slow
def test_a_fork_leaves_the_files_to_its_parent_until_the_parent_has_exited(programs):
    programs.write("app.py", FORKING)
    assert programs.start("-W", "ignore::DeprecationWarning", "app.py").wait(SOON_S) == 0
    programs.await_note("done")
    assert programs.notes == [*["ProcessForked"] * 3, *["True"] * 3, "(2, 3)", "done"]
    assert programs.output == ""


@pytest.mark.skipif(not hasattr(fcntl, "F_OFD_SETLK"), reason="needs Linux")
def test_a_copy_of_the_folder_in_the_same_process_leaves_it_locked(embed, tmp_path):
    embed().counter("sold").increment()
    shutil.copytree(tmp_path / "state", tmp_path / "copy")
    folder = tmp_path / "state" / "shop"

    def is_locked(path, start):
        probe = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+'), 6, 1, int(sys.argv[2]))"
        command = [sys.executable, "-Sc", probe, path, str(start)]
        return b"BlockingIOError" in subprocess.run(command, capture_output=True).stderr

    assert is_locked(folder / ".lock", 2)
    until(lambda: is_locked(next(folder.glob("*.citizen")), 1 << 30))
