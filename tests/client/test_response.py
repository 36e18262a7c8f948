"""Waiting for a response, giving up, and waiting again."""

import asyncio
import contextlib
import subprocess
import sys
import threading
from typing import Any

import cloudpickle
import pytest

from paxos_ray import InvalidArgument, NoQuorum, TimedOut, UnknownObject, WrongKind
from paxos_ray.client import response as responses
from paxos_ray.client.response import Response
from tests.support.collector import comes_in_between

SOON_S = 30.0


def test_a_timeout_leaves_nothing_behind() -> None:
    response: Response[int] = Response()
    for _ in range(5):
        with pytest.raises(TimedOut):
            response.result(0.001)
    assert not response._callbacks
    response.set_result(5)
    assert response.result(SOON_S) == 5


def test_a_wait_returns_even_if_it_times_out_before_it_blocks() -> None:
    """A signal can take that long, and so can a busy machine."""
    program = """
import signal, time
from paxos_ray import Response, TimedOut
signal.signal(signal.SIGALRM, lambda *_: time.sleep(0.3))
signal.setitimer(signal.ITIMER_REAL, 0.05)
try:
    Response().result(0.2)
except TimedOut:
    print("timed out")
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=SOON_S)
    assert ran.stdout == b"timed out\n"


def test_a_cancelled_wait_leaves_nothing_behind() -> None:
    response: Response[int] = Response()

    async def poll() -> int:
        for _ in range(5):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.001):
                    await response
        assert not response._callbacks
        asyncio.get_running_loop().call_soon(response.set_result, 5)
        return await response

    assert asyncio.run(poll()) == 5


def test_an_interrupted_wait_leaves_nothing_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    response: Response[int] = Response()

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(responses.Wakeup, "wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            response.result()
    assert not response._callbacks


@pytest.mark.parametrize("interrupted", [False, True])
def test_a_callback_may_be_removed_while_callbacks_are_called(interrupted: bool) -> None:
    response: Response[int] = Response()
    result = []

    def give_up() -> None:
        result.append("first")
        response._forget(give_up)

    response._call_when_done(give_up)
    response._call_when_done(lambda: result.append("second"))
    if interrupted:
        response.interrupt(NoQuorum("two are missing"))
    else:
        response.set_result(5)
    assert result == ["first", "second"]


def test_the_response_may_arrive_in_the_thread_that_waits_for_it() -> None:
    """The garbage collector may run in that thread. An object that it frees may make a call, which
    fails immediately."""

    def wait() -> None:
        with contextlib.suppress(TimedOut):
            response.result(0.01)

    line = lines = 0
    while line <= lines:
        response: Response[int] = Response()
        lines = comes_in_between(line, wait, lambda: response.set_result(5))  # noqa: B023
        line += 1
    assert line > 20


def test_a_response_cannot_be_pickled() -> None:
    with pytest.raises(TypeError, match="pass its result, or the handle"):
        cloudpickle.dumps(Response())


@pytest.mark.parametrize("wrong", ["5", -1, float("nan"), True])
def test_an_invalid_timeout_is_rejected(wrong: Any) -> None:
    with pytest.raises(InvalidArgument, match="a number of seconds"):
        Response[int]().result(wrong)


def test_timeouts_may_be_infinite() -> None:
    response: Response[int] = Response()
    threading.Timer(0.05, response.set_result, [3]).start()
    assert response.result(float("inf")) == 3
    assert response.result(1e12) == 3


@pytest.mark.parametrize("early", [False, True])
def test_a_handle_may_set_the_result_for_an_unknown_object(early: bool) -> None:
    """Citizens of release 0.1.0 return `UnknownObject` for a counter before its first change."""
    response: Response[int] = Response()
    if early:  # the answer came before the handle called `if_unknown`
        response.set_error(UnknownObject("none yet"))
    response.if_unknown(0)
    if not early:
        response.set_error(UnknownObject("none yet"))
    assert (response.result(), response.error) == (0, None)
    refused: Response[int] = Response.failed(WrongKind("a map"))
    with pytest.raises(WrongKind):
        refused.if_unknown(0).result()
