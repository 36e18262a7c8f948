"""The threads that run a host's turns and workflow steps.

One thread, the *lead*, runs turn after turn, since handing each to another thread would take longer
than most methods do. If the lead is stuck in a turn while others are ready, another thread becomes
the lead, so a slow method delays only its own actor. Former leads keep working while the process
has spare CPU time, which is the case when methods are waiting but not when they are CPU-bound.

When turns are quick and many are queued, the lead starts a batch, runs it, and finishes its turns
together. Batching each phase takes 20% less time than alternating phases. Other threads take over
the rest of a batch if the lead gets stuck.

Steps have their own lead. When it runs out of steps, it moves on to the turns that record their
outcomes, unless turns already have a lead.
"""

import asyncio
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any, Final, Protocol

from paxos_ray.system import children_of_thread, real_time

if TYPE_CHECKING:
    from paxos_ray.durable.host.slots import Turn

WAITING_S: Final = 0.001
"""How long a blocked method may delay other turns before another thread becomes the lead."""

COMPUTING_S: Final = 0.02
"""How long a CPU-bound method may delay other turns."""

BATCH: Final = 16
"""The maximum number of turns in a lead's batch."""

QUICK_S: Final = 0.000_5
"""A lead batches turns only if its last turn took less time than this."""

IDLE_S: Final = 30.0
"""How long an idle thread waits before it exits."""

_POLL_INTERVAL_S: Final = 5.0


class _Work[T, R](Protocol):
    """See `Turns` and `StepQueue`."""

    now: float

    @property
    def startable(self) -> int: ...
    def next(self) -> T | None: ...
    def finish(self, turn: T, outcome: R, time_s: float, /) -> None: ...


@dataclass(slots=True, eq=False)
class Lane[T, R]:
    """One kind of work and the threads that run it.

    Attributes:
        run: Runs one item from `work`.
        threads: The number of threads that are currently working in this lane.
        begun: The turns that are ready to run. Threads pop them without the lock.
        ended: Completed turns, with their outcomes and durations. Threads append without the lock.
    """

    work: _Work[T, R]
    run: Callable[[T], R]
    lead: _Worker | None = None
    lead_began: float = 0.0
    threads: int = 0
    begun: deque[T] = field(default_factory=deque)
    ended: deque[tuple[T, R, float]] = field(default_factory=deque)

    def finish(self) -> bool:
        """Finish the turns in `ended` and return whether there were any."""
        has_ended = False
        while self.ended:  # other threads may add to it meanwhile
            self.work.finish(*self.ended.popleft())
            has_ended = True
        return has_ended


class _Worker:
    """A worker thread and its current `lane`. While idle, the thread blocks on `woken`."""

    __slots__ = ("lane", "woken")

    def __init__(self, lane: Lane[Any, Any]) -> None:
        self.lane = lane
        self.woken = threading.Lock()
        self.woken.acquire()


class Workers:
    """The thread pool for the `turns` and `steps` lanes.

    Calls `changed` soon after a turn or step finishes or may have started, which must lead to a
    call to `wake`. `lock` guards the lanes and this object. Call the methods from a single event
    loop, with the lock held.
    """

    def __init__(
        self,
        turns: Lane[Any, Any],
        steps: Lane[Any, Any],
        lock: AbstractContextManager[Any],
        changed: Callable[[], None],
    ) -> None:
        self._turns = turns
        self._lanes = turns, steps
        self._lock = lock
        self._changed = changed
        self._idle: list[_Worker] = []
        self._watching = False  # whether a `_check` is scheduled
        self._is_computing = False  # whether the CPU was busy for most of the last interval
        self._is_closed = False

    def wake(self) -> None:
        """Dispatch the turns and steps that are ready to run."""
        for lane in self._lanes:
            waiting = lane.work.startable + len(lane.begun)
            if waiting and lane.lead is None:
                self._start_lead(lane)
                waiting -= 1
            # A lead that is stuck at the end of its batch cannot finish the earlier turns.
            if (waiting or lane.ended) and not self._watching:
                self._watch()

    def close(self) -> None:
        """Stop each thread after its current turn."""
        self._is_closed = True
        self._turns.begun.clear()
        while self._idle:
            self._idle.pop().woken.release()

    def _watch(self) -> None:
        self._watching = True
        since = real_time.monotonic()
        cpu_before_s = time.process_time()
        delay_s = COMPUTING_S / 4 if self._is_computing else WAITING_S
        asyncio.get_running_loop().call_later(delay_s, self._check, since, cpu_before_s)

    def _check(self, since: float, cpu_before_s: float) -> None:
        """Let other threads run the waiting turns if a lead is stuck in its turn."""
        now = real_time.monotonic()
        with self._lock:
            self._watching = False
            cpu_s = time.process_time() - cpu_before_s
            self._is_computing = cpu_s > (now - since) / 2
            limit_s = COMPUTING_S if self._is_computing else WAITING_S
            for lane in self._lanes:
                lane.finish()
                if now - lane.lead_began >= limit_s:
                    more_threads = 1 if self._is_computing else 1 + lane.threads // 4
                    for _ in range(min(more_threads, lane.work.startable + len(lane.begun))):
                        self._start_lead(lane)
        self._changed()

    def _start_lead(self, lane: Lane[Any, Any]) -> None:
        lane.lead_began = real_time.monotonic()
        # Reserve a thread for turns: steps may wait for them while the system is out of threads.
        reserved = 0 if lane is self._turns or self._turns.threads else 1
        if len(self._idle) > reserved:
            lane.lead = self._idle.pop()
            lane.lead.lane = lane
            lane.lead.woken.release()
        elif not self._is_closed:
            worker = _Worker(lane)
            with suppress(RuntimeError):  # the system is out of threads for now
                threading.Thread(
                    target=outlasting_ray(self._work),
                    args=(worker,),
                    name="paxos_ray turn",
                    daemon=True,
                ).start()
                lane.lead = worker

    def _work(self, worker: _Worker) -> None:
        """Run a worker's loop, taking the lock once to finish turns and start the next ones."""
        has_work = is_quick = False
        while True:
            with self._lock:
                lane = worker.lane
                lane.threads -= has_work
                must_report = lane.finish()
                if self._is_closed:
                    return
                has_work = self._begin(worker, is_quick)
                if has_work:
                    must_report &= not self._watching  # otherwise `_check` reports them in bulk
                elif lane is not self._turns and self._turns.lead is None:
                    lane = worker.lane = self._turns
                    has_work = self._begin(worker, is_quick=False)
                    must_report &= not has_work  # otherwise reported when that turn ends
                lane.threads += has_work
                if not has_work:
                    self._idle.append(worker)
            if must_report:
                self._changed()
            if has_work:
                is_quick = _run_begun(worker) < QUICK_S
                continue
            is_quick = False
            is_woken = worker.woken.acquire(timeout=IDLE_S)
            if not is_woken:
                with self._lock:
                    if worker in self._idle:
                        self._idle.remove(worker)
                        return
                worker.woken.acquire()  # it was woken between the timeout and the lock

    def _begin(self, worker: _Worker, is_quick: bool) -> bool:
        """Start a worker's next turns or step and return whether it has any work."""
        lane = worker.lane
        now = lane.work.now = real_time.monotonic()  # a method may have held up the event loop
        is_lead = lane.lead is None or lane.lead is worker
        if self._is_computing and not is_lead:
            return False  # a former lead continues only while there is spare CPU time
        # Only a scheduled `_check` can rescue the rest of a stuck batch.
        takes_batch = is_quick and is_lead and self._watching and lane is self._turns
        has_work = bool(lane.begun)
        for _ in range((BATCH if takes_batch else 1) - len(lane.begun)):
            if (turn := lane.work.next()) is None:
                break
            lane.begun.append(turn)
            has_work = True
        if is_lead:
            lane.lead = worker if has_work else None
            lane.lead_began = now
        return has_work


def _run_begun(worker: _Worker) -> float:
    """Run the turns started in a worker's lane until one is slow. Returns the last duration."""
    lane = worker.lane
    time_s = 0.0
    began = real_time.monotonic()
    while lane.begun and time_s < QUICK_S:
        try:
            turn = lane.begun.popleft()
        except IndexError:  # another thread has just taken the last one
            break
        outcome = lane.run(turn)
        now = real_time.monotonic()
        time_s = now - began
        lane.ended.append((turn, outcome, time_s))
        began = now
        if lane.lead is worker:
            lane.lead_began = now
    return time_s


def is_ray_connected() -> bool:
    """Return whether this process is connected to a cluster, without importing Ray."""
    # Another thread may still be importing Ray.
    is_initialized = getattr(sys.modules.get("ray"), "is_initialized", None)
    return is_initialized is not None and bool(is_initialized())


def outlasting_ray[**P](target: Callable[P, object]) -> Callable[P, None]:
    """Wrap a thread's `target` so that the thread outlives any cluster that it starts.

    Ray starts a cluster automatically when a program submits its first task without calling
    `ray.init`. On an embedded island, that happens in one of this package's threads. Linux kills
    the cluster's processes when that thread exits, and Ray then terminates the program.
    """

    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        target(*args, **kwargs)
        while is_ray_connected() and "raylet" in children_of_thread():
            time.sleep(_POLL_INTERVAL_S)

    return run


@contextmanager
def timeout_suspended(turn: Turn) -> Iterator[None]:
    """Suspend the turn's timeout inside the `with` block, and restart it afterward.

    The time needed to read or store a large value depends on the network and the voters, not on the
    method. Counting it toward the timeout could pause a run on every replay.
    """
    turn.timed_from = inf
    try:
        yield
    finally:
        turn.timed_from = real_time.monotonic()
