"""Back-offs, deadlines and background tasks."""

import asyncio
import gc
import math
import threading
import weakref

import pytest

from paxos_ray.retry import Backoff, Deadline, spawn
from tests.support.clocks import time_with


def test_a_delay_doubles_up_to_its_maximum_until_an_attempt_succeeds() -> None:
    backoff = Backoff(0.1, 0.5)
    assert [backoff.next_s() for _ in range(5)] == [0.1, 0.2, 0.4, 0.5, 0.5]
    backoff.reset()
    assert backoff.next_s() == 0.1


def test_a_delay_does_not_overflow_in_a_long_outage() -> None:
    assert Backoff(0.02, 0.5).delay_s(10_000) == 0.5


def test_a_deadline_counts_down(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("paxos_ray.retry.real_time", time_with(monotonic=lambda: now))
    deadline = Deadline(5.0)
    now = 102.0
    assert (deadline.expired, deadline.left_s(), deadline.timeout_s()) == (False, 3.0, 3.0)
    assert deadline.left_s(at_most=1.0) == 1.0
    now = 106.0
    assert (deadline.expired, deadline.left_s(), deadline.timeout_s()) == (True, 0.0, 0.0)
    assert deadline.left_s(at_least=0.1) == 0.1


def test_a_deadline_without_a_limit_never_comes() -> None:
    deadline = Deadline(None)
    assert (deadline.expired, deadline.left_s(), deadline.timeout_s()) == (False, math.inf, None)
    assert deadline.left_s(at_most=2.0) == 2.0


def test_a_task_is_kept_alive_until_it_is_done(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        reference = weakref.ref(spawn(asyncio.Event().wait()))
        await asyncio.sleep(0)
        gc.collect()
        task = reference()
        assert task is not None
        task.cancel()
        await asyncio.wait([task])
        del task
        await asyncio.sleep(0)
        gc.collect()
        assert reference() is None

    gc.collect()  # tasks that earlier tests have left are logged when they are collected
    caplog.clear()
    asyncio.run(main())
    logged = [record for record in caplog.records if record.thread == threading.get_ident()]
    assert not logged, "a cancellation is no error"


@pytest.mark.may_log("ValueError: planted")
def test_the_error_of_a_task_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise ValueError("planted")

    async def main() -> None:
        await asyncio.wait([spawn(fail())])

    asyncio.run(main())
    assert "a background task failed" in caplog.text
    assert "planted" in caplog.text
