"""Which calls a client may send, and which must wait for capacity."""

import asyncio
import threading
from collections import deque
from decimal import Decimal
from typing import Any

import pytest

from paxos_ray import NoQuorum, Overloaded
from paxos_ray.client import flow_control as module
from paxos_ray.client.flow_control import CALL_BYTES, FlowControl, weigh

SOON_S = 30.0


def full() -> FlowControl:
    flow = FlowControl(limit=100)
    assert flow.enter(60)
    assert flow.enter(60), "a limit is exceeded by one"
    assert not flow.enter(1)
    return flow


def waiting(flow: FlowControl, count: int) -> None:
    """Wait until `count` callers wait for capacity."""
    while len(flow._waiters) < count:
        pass


def test_calls_are_admitted_until_the_limit_is_reached_and_again_when_there_is_space() -> None:
    flow = full()
    assert (flow.weight, flow.calls) == (120, 2)
    flow.leave(60, 1)
    assert flow.enter(10_000), "whatever it weighs"
    assert not flow.enter(1)


def test_waiting_calls_are_admitted_in_order() -> None:
    flow, order = full(), []

    def come(name: str) -> None:
        flow.wait(50, None)
        order.append(name)

    threads = []
    for count, name in enumerate("abc", start=1):
        threads.append(threading.Thread(target=come, args=(name,)))
        threads[-1].start()
        waiting(flow, count)
    flow.leave(60, 1)  # 60 bytes are left: the first one is admitted
    threads[0].join(SOON_S)
    assert order == ["a"]
    assert not flow.enter(1), "two wait already"
    flow.leave(60, 1)
    threads[1].join(SOON_S)
    flow.leave(50, 1)
    threads[2].join(SOON_S)
    assert order == ["a", "b", "c"]
    assert (flow.weight, flow.calls, len(flow._waiters)) == (100, 2, 0)


@pytest.mark.parametrize("patience_s", [0.0, 0.01])
def test_a_call_that_may_not_wait_longer_is_rejected_and_leaves_nothing_behind(
    patience_s: float,
) -> None:
    flow = full()
    with pytest.raises(Overloaded, match="pending calls: 2, totaling 120 bytes; the limit is 100"):
        flow.wait(7, patience_s)
    with pytest.raises(Overloaded):
        asyncio.run(flow.wait_async(7, patience_s))
    assert (flow.weight, flow.refused, len(flow._waiters)) == (120, 2, 0)
    flow.leave(120, 2)
    assert flow.enter(1)


def test_an_event_loop_is_never_blocked() -> None:
    flow = full()

    async def come() -> None:
        with pytest.raises(Overloaded, match="submit"):
            flow.wait(7, None)
        first = asyncio.create_task(flow.wait_async(50, None))
        second = asyncio.create_task(flow.wait_async(50, None))
        cancelled = asyncio.create_task(flow.wait_async(50, None))
        await asyncio.sleep(0)
        cancelled.cancel()
        flow.leave(60, 1)
        await first
        assert not second.done()
        flow.leave(60, 1)
        await second
        with pytest.raises(asyncio.CancelledError):
            await cancelled

    asyncio.run(come())
    assert (flow.weight, flow.calls, len(flow._waiters)) == (100, 2, 0)


def test_a_call_that_is_cancelled_as_it_is_admitted_returns_its_capacity() -> None:
    flow = full()

    async def come() -> None:
        task = asyncio.create_task(flow.wait_async(30, None))
        await asyncio.sleep(0)
        flow.leave(60, 1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(come())
    assert (flow.weight, flow.calls) == (60, 1)


@pytest.mark.parametrize("its_turn", [False, True])
def test_an_interrupted_wait_leaves_nothing_behind(
    monkeypatch: pytest.MonkeyPatch, its_turn: bool
) -> None:
    flow = full()

    def interrupted(*_: object) -> None:
        if its_turn:
            flow.leave(60, 1)
        raise KeyboardInterrupt

    monkeypatch.setattr(module.Wakeup, "wait", interrupted)
    with pytest.raises(KeyboardInterrupt):
        flow.wait(50, None)
    if not its_turn:
        flow.leave(60, 1)
    assert (flow.weight, flow.calls, len(flow._waiters)) == (60, 1, 0)


@pytest.mark.parametrize("its_turn", [False, True])
def test_a_discarded_coroutine_leaves_nothing_behind(its_turn: bool) -> None:
    flow = full()

    async def come() -> None:
        waits = flow.wait_async(30, None)
        waits.send(None)
        if its_turn:
            flow.leave(60, 1)
        waits.close()

    asyncio.run(come())
    if not its_turn:
        flow.leave(60, 1)
    assert (flow.weight, flow.calls, len(flow._waiters)) == (60, 1, 0)


def test_a_coroutine_whose_loop_has_stopped_returns_its_capacity_once() -> None:
    flow, loop = full(), asyncio.new_event_loop()

    async def come() -> Any:
        waits = flow.wait_async(30, None)
        waits.send(None)
        return waits

    waits = loop.run_until_complete(come())
    loop.close()
    flow.leave(60, 1)
    assert (flow.weight, flow.calls, len(flow._waiters)) == (60, 1, 0)
    waits.close()
    assert (flow.weight, flow.calls) == (60, 1)


def test_the_garbage_collector_may_close_a_waiting_coroutine_at_any_moment() -> None:
    flow = full()

    class Garbage(deque[Any]):
        """Closes a waiting coroutine as another one joins the queue, in the same thread."""

        waits: Any = None

        def append(self, waiter: Any) -> None:
            super().append(waiter)
            if self.waits is not None:
                waits, self.waits = self.waits, None
                waits.close()

    async def come() -> None:
        flow._waiters = line = Garbage()
        waits = flow.wait_async(30, None)
        waits.send(None)
        line.waits = waits
        with pytest.raises(Overloaded):
            await flow.wait_async(30, 0.01)

    thread = threading.Thread(target=asyncio.run, args=(come(),), daemon=True)
    thread.start()
    thread.join(SOON_S)
    assert not thread.is_alive()
    assert (flow.weight, flow.calls, len(flow._waiters)) == (120, 2, 0)


def test_waiting_calls_are_admitted_when_the_limit_rises_or_the_client_closes() -> None:
    flow = full()
    thread = threading.Thread(target=flow.wait, args=(50, None))
    thread.start()
    waiting(flow, 1)
    flow.set_limit(150)
    thread.join(SOON_S)
    assert flow.weight == 170
    thread = threading.Thread(target=flow.wait, args=(50, None))
    thread.start()
    waiting(flow, 1)
    flow.close()
    thread.join(SOON_S)
    assert flow.enter(1_000_000)


def test_waiting_calls_are_rejected_when_there_is_no_majority() -> None:
    flow, result = full(), []

    def come() -> None:
        with pytest.raises(Overloaded, match=r"pending calls: 2, .*: b is dead") as refused:
            flow.wait(7, None)
        result.append(refused.value.__cause__)

    async def come_async() -> None:
        task = asyncio.create_task(flow.wait_async(7, None))
        await asyncio.sleep(0)
        flow.reject_waiting(NoQuorum("b is dead"))
        with pytest.raises(Overloaded, match="b is dead"):
            await task

    thread = threading.Thread(target=come)
    thread.start()
    waiting(flow, 1)
    flow.reject_waiting(NoQuorum("b is dead"))
    thread.join(SOON_S)
    assert isinstance(result[0], NoQuorum)
    asyncio.run(come_async())
    assert (flow.weight, flow.calls, flow.refused, len(flow._waiters)) == (120, 2, 2, 0)
    flow.leave(60, 1)
    assert flow.enter(1)


@pytest.mark.parametrize(
    ("arguments", "least"),
    [
        ((1,), 0),
        ((1 << 80_000,), 10_000),
        ((b"x" * 500, "y" * 500), 1_000),
        (([b"x" * 500, {"a": ("y" * 500, 3)}],), 1_000),
        ((None, 1.5, True), 0),
    ],
)
def test_a_call_weighs_as_much_as_its_arguments(arguments: tuple[Any, ...], least: int) -> None:
    weight = weigh(("object", "method", arguments))
    assert CALL_BYTES + least <= weight <= CALL_BYTES + least + 1_000


def test_long_decimals_weigh_more() -> None:
    short, long = (weigh(("m", "map.put", ("k", [Decimal("1" * n)]))) for n in (1, 100_000))
    assert long > short + 40_000
