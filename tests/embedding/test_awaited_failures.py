"""A stop holds failures, but not those that its program needs in order to exit."""

import asyncio
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import context, step
from paxos_ray.client import program_waits
from paxos_ray.durable.runtime import program_stop
from tests.embedding.stopping_jobs import LONG_GRACE_S, press_ctrl_c, work
from tests.support.soon import SOON_S, until

HELD = "failed while the program is stopping"


@pytest.fixture(autouse=True)
def long_holds(monkeypatch):
    for name in ("HOLD_S", "BRIEF_HOLD_S", "REQUEST_HOLD_S"):
        monkeypatch.setattr(program_stop, name, LONG_GRACE_S, raising=False)


def charge(folder, failures):
    work(folder, "attempts")
    if len((folder / "attempts").read_text()) <= failures:
        raise OSError("the gateway is busy")
    return "charged"


def follow_child(folder):
    child = paxos_ray.attach("shop").actors("orders")["child"].place.start(folder)
    return next(child.follow()).value


class Order:
    state = "new"

    @paxos_ray.query
    def get_state(self):
        return self.state

    @paxos_ray.workflow
    async def place(self, folder, failures=1, attempts=2, detached=False):
        charging = step.options(attempts=attempts, pause_s=0.01, detached=detached)
        try:
            self.state = await charging(charge, folder, failures)
        except OSError:
            self.state = "refunded"
        context().emit(self.state)
        return self.state

    @paxos_ray.workflow
    async def answer(self, folder):
        request = await context().request("charge")
        request.reply(await step.options(attempts=2, pause_s=0.01)(charge, folder, 1))

    @paxos_ray.workflow
    async def call_child(self, folder):
        return await step(context().actors["child"].place, folder)

    @paxos_ray.workflow
    async def ask_child(self, folder):
        child = await step(context().actors["child"].answer.start, folder)
        return await step(child.ask, "charge")

    @paxos_ray.workflow
    async def undo_request(self, folder):
        child = await step(context().actors["child"].answer.start, folder)
        with suppress(paxos_ray.TimedOut):
            await step(child.ask, "charge", timeout_s=0)
        await step(Path.touch, folder / "timed out")
        return await step.options(undo=True)(str, "charged")

    @paxos_ray.workflow
    async def follow_child(self, folder):
        return await step(follow_child, folder)

    @paxos_ray.workflow
    async def skip(self):
        return "charged"


def poll_status(orders, folder):
    run = orders["a"].place.start(folder)
    until(lambda: run.status().has_ended)
    return run.result()


def poll_query(orders, folder):
    orders["a"].place.start(folder)
    until(lambda: orders["a"].get_state() != "new")
    return orders["a"].get_state()


def wait_behind(key):
    def wait(orders, folder):
        orders["a"].place.start(folder)
        until((folder / "attempts").exists)
        return orders[key].skip()

    return wait


def in_coroutine(start, wait):
    async def main(started):
        return await wait(started)

    return lambda orders, folder: asyncio.run(main(start(orders["a"], folder)))


def in_endpoint(orders, folder):
    anyio = pytest.importorskip("anyio")
    return anyio.run(anyio.to_thread.run_sync, orders["a"].place, folder)


async def first_output(run):
    return (await anext(run.follow())).value


def start(order, folder):
    return order.place.start(folder)


WAITS = {
    "call": lambda orders, folder: orders["a"].place(folder),
    "detached": lambda orders, folder: orders["a"].place(folder, detached=True),
    "result": lambda orders, folder: start(orders["a"], folder).result(),
    "follow": lambda orders, folder: next(start(orders["a"], folder).follow()).value,
    "ask": lambda orders, folder: orders["a"].answer.start(folder).ask("charge"),
    "gather": lambda orders, folder: paxos_ray.gather(orders["a"].place.remote(folder)).result()[0],
    "child": lambda orders, folder: orders["a"].call_child(folder),
    "asked child": lambda orders, folder: orders["a"].ask_child(folder),
    "followed child": lambda orders, folder: orders["a"].follow_child(folder),
    "same actor": wait_behind("a"),
    "max_runs": wait_behind("b"),
    "status": poll_status,
    "query": poll_query,
    "def endpoint": in_endpoint,
    "await": in_coroutine(lambda order, folder: order.place.remote(folder), lambda call: call),
    "result_async": in_coroutine(start, lambda run: run.result_async()),
    "async follow": in_coroutine(start, first_output),
    "ask_async": in_coroutine(
        lambda order, folder: order.answer.start(folder), lambda run: run.ask_async("charge")
    ),
}


@pytest.fixture
def interrupt(embed, tmp_path):
    """Start a wait in a thread, press Ctrl-C during the step, and return the wait's future."""

    def interrupt(wait, is_waiting=lambda: True, **options):
        waiting = pool.submit(wait, island.actors("orders", Order, **options), tmp_path)
        until(lambda: (tmp_path / "attempts").exists() or waiting.done())
        until(is_waiting)
        press_ctrl_c()
        (tmp_path / "go").touch()
        return waiting

    island = embed()
    with ThreadPoolExecutor() as pool:
        yield interrupt
        island.shutdown()


@pytest.mark.parametrize("way", WAITS)
def test_a_step_is_retried_for_a_wait_that_started_before_the_signal(interrupt, way):
    options = {"max_runs": 1} if way == "max_runs" else {}
    assert interrupt(WAITS[way], **options).result(SOON_S) == "charged"


def undo_request(orders, folder):
    return orders["a"].undo_request(folder)


def test_a_step_is_retried_for_an_undo_that_waits_for_its_run(interrupt, tmp_path):
    # A timeout after the signal would itself be held, as in the next test.
    waiting = interrupt(undo_request, (tmp_path / "timed out").exists)
    assert waiting.result(SOON_S) == "charged"


def test_an_undo_starts_after_the_hold_of_a_request_that_timed_out(
    embed, tmp_path, caplog, monkeypatch
):
    island = embed()
    orders = island.actors("orders", Order)
    press_ctrl_c()
    with ThreadPoolExecutor() as pool:
        try:
            waiting = pool.submit(undo_request, orders, tmp_path)
            until(lambda: HELD in caplog.text)
            (tmp_path / "go").touch()
            until(lambda: caplog.text.count(HELD) == 2)
            with pytest.raises(TimeoutError):
                waiting.result(0.4)
            assert not (tmp_path / "timed out").exists()
            monkeypatch.setattr(program_stop, "BRIEF_HOLD_S", 0)
            monkeypatch.setattr(program_stop, "REQUEST_HOLD_S", 0)
            assert waiting.result(SOON_S) == "charged"
        finally:
            island.shutdown()


def test_a_step_is_retried_for_a_follower_after_ctrl_c(embed, tmp_path):
    orders = embed().actors("orders", Order)
    press_ctrl_c()
    (tmp_path / "go").touch()
    assert next(orders["a"].place.start(tmp_path).follow(timeout_s=SOON_S)).value == "charged"


@pytest.mark.parametrize("detached", [False, True])
def test_an_awaited_step_that_the_signal_may_have_killed_runs_again(interrupt, detached):
    waiting = interrupt(lambda orders, folder: orders["a"].place(folder, 1, 1, detached))
    assert waiting.result(SOON_S) == "charged"


async def application(scope, call):
    async def wait():
        return await call

    return await asyncio.create_task(wait())


def failing_in_application(kind):
    return in_coroutine(
        lambda order, folder: order.place.remote(folder, 9, 1),
        lambda call: application({"type": kind}, call),
    )


def is_coroutine_waiting():
    return any(wait.task.loop for wait in program_waits.responses.copy().values())


def test_a_background_task_does_not_cause_a_false_failure(interrupt, caplog, monkeypatch):
    monkeypatch.setattr(program_stop, "BRIEF_HOLD_S", 0)
    monkeypatch.setattr(program_stop, "REQUEST_HOLD_S", 0)
    program_waits.set_stopping(False)  # an earlier test's Ctrl-C lasts as long as its hold
    waiting = interrupt(failing_in_application("lifespan"), is_coroutine_waiting)
    until(lambda: caplog.text.count(HELD) == 2)
    with pytest.raises(TimeoutError):
        waiting.result(0.4)


def test_a_request_receives_a_final_error_only_after_its_hold(interrupt, caplog, monkeypatch):
    monkeypatch.setattr(program_stop, "BRIEF_HOLD_S", 0)
    waiting = interrupt(failing_in_application("http"), is_coroutine_waiting)
    until(lambda: caplog.text.count(HELD) == 2)
    with pytest.raises(TimeoutError):
        waiting.result(0.4)
    monkeypatch.setattr(program_stop, "REQUEST_HOLD_S", 0)
    assert waiting.result(SOON_S) == "refunded"


def abandon_coroutine(run):
    loop = asyncio.new_event_loop()
    task = loop.create_task(run.result_async())
    loop.run_until_complete(asyncio.sleep(0.05))
    press_ctrl_c()
    yield
    task.cancel()
    loop.run_until_complete(asyncio.wait([task]))
    loop.close()


def interrupt_follower(run):
    main = threading.main_thread().ident
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012 - the signal may arrive early
        threading.Timer(0.05, signal.pthread_kill, (main, signal.SIGINT)).start()
        next(run.follow())
    yield


def read_status_once(run):
    press_ctrl_c()
    run.status()
    yield


@pytest.mark.parametrize("leave", [abandon_coroutine, interrupt_follower, read_status_once])
def test_a_wait_that_the_program_left_does_not_end_a_hold(embed, tmp_path, caplog, leave):
    run = embed().actors("orders", Order)["a"].place.start(tmp_path)
    until((tmp_path / "attempts").exists)
    for _ in leave(run):
        (tmp_path / "go").touch()
        until(lambda: HELD in caplog.text)
        time.sleep(0.4)
    assert (tmp_path / "attempts").read_text() == "."
