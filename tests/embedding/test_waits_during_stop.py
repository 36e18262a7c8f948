"""A stop must not hang its program, block clients, or use up the timeouts of workflows."""

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import paxos_ray
from paxos_ray import step
from paxos_ray.durable.runtime import held_calls, program_stop, stop_guard
from tests.embedding.owners import Programs
from tests.embedding.stopping_jobs import (
    LONG_GRACE_S,
    Job,
    other_client,
    press_ctrl_c,
    start_stopping,
    work,
)
from tests.support.soon import SOON_S, until


@pytest.fixture
def threads(tmp_path):
    with ThreadPoolExecutor() as pool:
        yield pool
        (tmp_path / "go").touch()


def run_program(folder, source, *arguments, code=0):
    with Programs(folder) as programs:
        programs.write("app.py", source)
        assert programs.start("app.py", *arguments).wait(SOON_S) == code, programs.output
        return programs.notes


WAITING = """
    import asyncio, atexit, signal, threading
    from paxos_ray import step
    from paxos_ray.durable.runtime import program_stop

    program_stop.HOLD_S = 1000
    program_stop.BRIEF_HOLD_S = 0.1

    def decline():
        raise ValueError("declined")

    class Order:
        @paxos_ray.workflow
        async def place(self, detached=False):
            try:
                await step.options(detached=detached)(decline)
            except ValueError:
                return "handled"

        @paxos_ray.workflow
        async def parent(self):
            return await step(paxos_ray.context().actors["child"].place)

        @paxos_ray.workflow
        async def hang(self):
            try:
                await step.options(timeout_s=0.01)(asyncio.sleep, 1000)
            except paxos_ray.TimedOut:
                return "handled"

    def wait():
        list(order.place.start().follow())
        results = {order.place(), order.parent(), order.hang(), order.place.start(True).result()}
        results.update(paxos_ray.gather(order.place.remote()).result())
        note(*results)

    def poll():
        run = order.place.start()
        while not run.status().has_ended:
            time.sleep(0.01)
        note(run.result())

    island = paxos_ray.embed("shop", storage="state", grace_s=int(sys.argv[1]))
    order = island.actors("orders", Order)["a"]
    order.place()
    exec(sys.argv[2])
"""

ENDINGS = {
    "exit handler": ("0", "atexit.register(wait)"),
    "exit handler after grace": ("1000", "atexit.register(wait)"),
    "polling exit handler": ("1000", "program_stop.HOLD_S = 0.3; atexit.register(poll)"),
    "thread": ("1000", "threading.Thread(target=poll).start()"),
    "reload": ("0", "signal.signal(1, lambda *_: None); signal.raise_signal(1); poll()"),
}


@pytest.mark.slow
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_program_gets_the_results_that_it_waits_for(tmp_path, ending):
    assert run_program(tmp_path, WAITING, *ENDINGS[ending]) == ["handled"]


LOCKED = """
    import logging, signal, threading

    def mail():
        note("started")
        while "signaled" not in open("notes").read():
            time.sleep(0.01)
        logging.warning("sent")

    class Order:
        @paxos_ray.workflow
        async def place(self):
            await paxos_ray.step(mail)
            await paxos_ray.step(note, "next step")

    class Handler(logging.Handler):
        def emit(self, record):
            note(record.msg)
            if record.msg == "signaled":
                signal.raise_signal(signal.SIGTERM)
                while not island._running.shutdown._grace:
                    time.sleep(0.01)

    island = paxos_ray.embed("shop", storage="state", grace_s=1000)
    run = island.actors("orders", Order)["a"].place.start()
    while not os.path.exists("notes"):
        time.sleep(0.01)
    logging.root.addHandler(Handler())
    logging.warning("signaled")
    try:
        exec(sys.argv[1])
    except Exception as error:
        note(error)
"""


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", ["run.result()", "sys.exit()"])
def test_sigterm_lets_the_main_thread_release_its_locks(tmp_path, meanwhile):
    notes = run_program(tmp_path, LOCKED, meanwhile, code=-signal.SIGTERM)
    assert notes == ["started", "signaled", "sent"]


class Timed(Job):
    def reject(self):
        raise ValueError("bad coupon")

    @paxos_ray.workflow
    async def finish(self, waits=False):
        if waits:
            await paxos_ray.context().receive("go")
        return True

    @paxos_ray.workflow
    async def order(self, folder, in_child):
        await step(work, folder, "reserve")
        async with asyncio.timeout(LONG_GRACE_S):
            await step(paxos_ray.context().actors["b"].run if in_child else work, folder, "charge")
        async with asyncio.timeout(100 * LONG_GRACE_S):
            await step(work, folder, "ship")

    @paxos_ray.workflow
    async def expire(self, folder):
        charge = asyncio.ensure_future(step(work, folder / "missing", "charge"))
        await paxos_ray.context().receive("go")
        await asyncio.wait_for(charge, 0.01)


def test_starts_and_signals_activate_no_run_while_draining(embed, tmp_path, threads):
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Timed)["old"].run.start(tmp_path, "old")
    jobs = other_client(island)
    waiting = jobs["a"].finish.start(waits=True)
    until(lambda: (tmp_path / "old").exists() and waiting.status().state == "waiting")
    stopping = start_stopping(island, threads)
    waiting.signal("go", None)
    runs = waiting, jobs["b"].finish.start()
    for run in runs:
        with pytest.raises(paxos_ray.TimedOut):
            run.result(0.3)
    (tmp_path / "go").touch()
    stopping.result(SOON_S)
    for run in runs:
        assert embed().actors("jobs", Timed).run(run.key, run.id).result(SOON_S)


@pytest.mark.parametrize("in_child", [False, True])
def test_a_step_is_not_postponed_past_its_timeout(embed, tmp_path, threads, in_child):
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Timed)["a"].order.start(tmp_path, in_child)
    until((tmp_path / "reserve").exists)
    stopping = start_stopping(island, threads)
    (tmp_path / "go").touch()
    stopping.result(SOON_S)
    assert (tmp_path / "charge").exists()
    assert not (tmp_path / "ship").exists()


def test_neither_a_timer_nor_a_daemon_thread_ends_a_hold(embed, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(program_stop, "BRIEF_HOLD_S", 0, raising=False)
    jobs = embed().actors("jobs", Timed)
    press_ctrl_c()
    run = jobs["a"].expire.start(tmp_path)
    until(lambda: "failed while the program is stopping" in caplog.text)
    run.signal("go", None)

    def wait():
        with suppress(Exception):
            run.result()

    threading.Thread(target=wait, daemon=True).start()
    time.sleep(0.7)
    assert run.status().state == "running"
    with pytest.raises(FileNotFoundError):
        run.result(SOON_S)


def test_a_timer_cannot_replace_a_failure_before_the_next_tick(
    embed, tmp_path, caplog, monkeypatch
):
    jobs = embed().actors("jobs", Timed)
    with monkeypatch.context() as patch:
        patch.setattr(stop_guard.StopGuard, "tick", lambda _: None)
        press_ctrl_c()
        run = jobs["a"].expire.start(tmp_path)
        until(lambda: "failed while the program is stopping" in caplog.text)
        run.signal("go", None)
        time.sleep(0.7)
        assert run.status().state == "running"


@pytest.mark.parametrize("drains", [False, True])
def test_failed_calls_block_their_actor_only_once(embed, tmp_path, threads, monkeypatch, drains):
    monkeypatch.setattr(program_stop, "BRIEF_HOLD_S", 0.5, raising=False)
    monkeypatch.setattr(program_stop, "HOLD_S", LONG_GRACE_S)
    monkeypatch.setattr(held_calls, "CALL_HOLD_S", LONG_GRACE_S)
    island = embed(grace_s=LONG_GRACE_S)
    island.actors("jobs", Timed)["old"].run.start(tmp_path, "old")
    until((tmp_path / "old").exists)
    job = other_client(island)["a"]
    if drains:
        start_stopping(island, threads)
    else:
        press_ctrl_c()
    rejected = [job.reject.remote() for _ in range(int(4 * SOON_S))]
    assert job.add(timeout_s=SOON_S) == 1
    assert all(isinstance(call.error, ValueError) for call in rejected)
