"""The threads of a host, with numbers in place of turns."""

import asyncio
import threading
from collections import deque

import pytest

from paxos_ray.client.event_loop import Waker
from paxos_ray.durable.runtime import workers
from tests.support.soon import until

TURNS = 10


class Numbers:
    now = 0.0

    def __init__(self, count):
        self.ready = deque(range(count))
        self.finished = []

    @property
    def startable(self):
        return len(self.ready)

    def next(self):
        return self.ready.popleft() if self.ready else None

    def finish(self, turn, outcome, time_s):
        self.finished.append(turn)


@pytest.mark.parametrize("stuck", [1, 5, TURNS - 1])
def test_a_stuck_turn_holds_up_no_other_turn_of_its_batch(monkeypatch, stuck):
    monkeypatch.setattr(workers, "QUICK_S", float("inf"))
    turns = Numbers(TURNS)
    is_stuck, may_go_on = threading.Event(), threading.Event()

    def run(number):
        if number == stuck:
            is_stuck.set()
            may_go_on.wait()

    async def main():
        def wake():
            with lock:
                pool.wake()

        lock = threading.Lock()
        lanes = workers.Lane(turns, run), workers.Lane(Numbers(0), run)
        pool = workers.Workers(*lanes, lock, Waker(asyncio.get_running_loop(), wake))
        try:
            wake()
            until(is_stuck.is_set)  # blocks the loop, so no other thread has helped yet
            assert not turns.ready
            await asyncio.to_thread(until, lambda: len(turns.finished) == TURNS - 1)
            may_go_on.set()
            await asyncio.to_thread(until, lambda: len(turns.finished) == TURNS)
        finally:
            with lock:
                pool.close()
            may_go_on.set()

    asyncio.run(main())
    assert sorted(turns.finished) == list(range(TURNS))


def test_the_rest_of_a_batch_does_not_run_in_a_closed_host(monkeypatch):
    monkeypatch.setattr(workers, "QUICK_S", float("inf"))
    turns = Numbers(TURNS)
    is_stuck, may_go_on = threading.Event(), threading.Event()

    def run(number):
        if number == 1:
            is_stuck.set()
            may_go_on.wait()

    async def main():
        lock = threading.Lock()
        lanes = workers.Lane(turns, run), workers.Lane(Numbers(0), run)
        pool = workers.Workers(*lanes, lock, lambda: None)
        with lock:
            pool.wake()
        until(is_stuck.is_set)  # blocks the loop, so no other thread helps
        assert not turns.ready
        with lock:
            pool.close()
        may_go_on.set()
        until(lambda: not lanes[0].threads)
        with lock:
            assert turns.finished == [0, 1]

    asyncio.run(main())


def test_a_turn_that_finishes_just_after_a_queue_check_is_reported():
    class Late(deque):
        def __bool__(self):
            has_any = len(self) > 0
            if late:
                self.append(late.pop())  # as another thread would
            return has_any

    late = [(0, None, 0.0)]
    turns = Numbers(0)
    lane = workers.Lane(turns, lambda _: None, ended=Late())
    reports = [lane.finish(), lane.finish()]  # by this thread, and by the other one
    assert turns.finished == [0]
    assert any(reports)
