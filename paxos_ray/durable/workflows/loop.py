"""The event loop of one run. It has neither sockets, threads nor a clock, so the same entries make
it do the same. Any thread can run it, until its tasks all wait."""

# ruff: noqa: SLF001, D102 - it implements asyncio's interface, and needs its private parts for that

from __future__ import annotations

import asyncio
import heapq
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Set
from itertools import count
from math import ceil
from threading import Thread, get_ident
from typing import Any, Final, NamedTuple, NoReturn

from paxos_ray.machines.classes.running_method import not_a_step, workflow_threads

MAX_CALLBACKS: Final = 5_000_000
"""A method that needs this many callbacks in response to one entry is taken to be polling. It is
a count, not a time, so that a replay comes to the same verdict. A run with the most steps that a
journal can hold stays below it."""

_NEVER_S: Final = 1e11  # the year 5138
_UNWIND_ROUNDS: Final = 100

_Loop: Any = asyncio.AbstractEventLoop
_Gathering: Any = vars(asyncio.tasks)["_GatheringFuture"]


class Timer(NamedTuple):
    """A callback that was scheduled at `since_ms`."""

    due_ms: int
    number: int
    since_ms: int
    handle: asyncio.TimerHandle


class RunTask(asyncio.Task[Any]):
    """A task that `is_left` was given up by a wait, such as `asyncio.wait`, or has a signal as
    its result. Since then, nothing has begun to wait for it, or has seen that it is done.

    One that `is_orphan` goes on although its `gather` has failed. Its `overtaker` is the name of
    the first step that the rest of the method has asked for since."""

    is_orphan = False
    overtaker = ""

    def __init__(self, number: int, coroutine: Any, **options: Any) -> None:
        self._number = number
        self._parent: Any = asyncio.current_task(options["loop"])
        self._waits = 0
        self._is_in_group = False
        self.is_left = False
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._number  # `asyncio.wait` and task groups use sets, whose order must not vary

    def __await__(self) -> Any:
        self.is_left = False
        return super().__await__()

    def add_done_callback(self, callback: Any, /, **options: Any) -> None:
        self._waits += 1
        self.is_left = False
        super().add_done_callback(callback, **options)
        owner = getattr(callback, "__self__", None)
        self._is_in_group |= isinstance(owner, asyncio.TaskGroup)
        # anyio asks the loop for nothing, but ties a thread to a task before it gives it any work.
        # The callback stays, since it ends that thread.
        if isinstance(owner, Thread):
            raise not_a_step("used a thread")

    def remove_done_callback(self, callback: Any, /) -> int:
        removed = super().remove_done_callback(callback)
        self._waits -= removed
        self.is_left = self._waits == 1 and not super().done()  # the loop's own callback remains
        return removed

    def orphan(self) -> RunTask | None:
        """The nearest orphan among this task and those that have created it."""
        task = self
        while isinstance(task, RunTask):
            if task.is_orphan:
                return task
            task = task._parent
        return None

    def leave_until_seen(self) -> None:
        """It is about to return a signal. A task group waits for that, but never looks at it."""
        self.is_left = not self._is_in_group

    def cancel(self, msg: Any = None) -> bool:
        loop: Any = self.get_loop()
        loop.note_error(sys.exception())
        return super().cancel(msg)

    def done(self) -> bool:
        is_done = super().done()
        self.is_left &= not is_done
        return is_done

    def result(self) -> Any:
        self.is_left = False
        return super().result()

    def has_returned(self, any_value: bool) -> bool:
        """Whether it has a result: one other than None, unless `any_value`. It stays left."""
        if not super().done() or super().cancelled():
            return False
        return any_value or (super().exception() is None and super().result() is not None)


class _GatheringFuture(_Gathering):  # type: ignore[misc]
    """Stands for the result of `gather` in the module `asyncio.tasks`, and is the same outside of
    runs. It keeps that name, which can be part of the digest of a step."""

    def set_exception(self, error: BaseException) -> None:
        super().set_exception(error)
        self._note_orphans()

    def _note_orphans(self) -> None:
        for child in self._children:
            if isinstance(child, _GatheringFuture):
                child._note_orphans()
            elif isinstance(child, RunTask) and not asyncio.Task.done(child):
                child.is_orphan = self._loop.has_had_orphans = True
                self._loop.orphans.append(child)


class RunLoop(_Loop):  # type: ignore[misc]
    """`report` gets the errors that nobody awaits."""

    def __init__(self, seed: int, report: Callable[[dict[str, Any]], None]) -> None:
        self.now_ms = 0
        self.is_spinning = False
        """Whether its tasks have exceeded `MAX_CALLBACKS`. Only `unwind` runs them again."""
        self.has_error = False
        """Whether, in the present `run`, an error has ended a task, or a task was cancelled while
        one was being handled. The `TimeoutError` of asyncio does not count."""
        self.orphans: list[RunTask] = []
        """Those that no step has overtaken yet."""
        self.has_had_orphans = False
        self.call_exception_handler = report
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: list[Timer] = []
        self._numbers = count(seed)  # asyncio has one set of the tasks of all loops
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._generators: list[Any] = []  # kept, so that the garbage collector finishes none
        # Only processes that have runs get these.
        vars(asyncio.tasks).update(set=_set_for_asyncio, _GatheringFuture=_GatheringFuture)

    def run(self) -> None:
        """Run callbacks until there are none, or until it `is_spinning`."""
        self.has_error = False
        if not self.is_spinning:
            self._run(MAX_CALLBACKS)
            self.is_spinning = bool(self._ready)

    def _run(self, most: int) -> None:
        hooks = sys.get_asyncgen_hooks()
        outer = asyncio._get_running_loop()
        sys.set_asyncgen_hooks(self._keep_generator, None)
        asyncio._set_running_loop(self)
        workflow_threads.add(get_ident())
        try:
            while self._ready and most:
                most -= 1
                handle = self._ready.popleft()
                if not handle.cancelled():
                    try:
                        handle._run()
                    except (SystemExit, KeyboardInterrupt):
                        pass  # its task has it as its exception
        finally:
            workflow_threads.discard(get_ident())
            asyncio._set_running_loop(outer)
            sys.set_asyncgen_hooks(*hooks)

    def note_error(self, error: BaseException | None) -> None:
        """See `has_error`."""
        self.has_error |= isinstance(error, Exception) and type(error) is not TimeoutError

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        self.note_error(task._exception)  # `exception()` would count as having looked at it

    def overtake_orphans(self, task: object, step: str) -> None:
        """A task asks for the step of this name."""
        if isinstance(task, RunTask) and task.orphan() is None:
            for orphan in self.orphans:
                if not orphan.cancelling():  # else the host knows whether the step waits for it
                    orphan.overtaker = step
            self.orphans = []

    def overtaker_of(self, task: object) -> str:
        """See `RunTask`; empty if there is none."""
        orphan = task.orphan() if isinstance(task, RunTask) else None
        return "" if orphan is None else orphan.overtaker

    def next_timer(self) -> Timer | None:
        """The first timer that is not cancelled."""
        while self._timers and self._timers[0].handle.cancelled():
            heapq.heappop(self._timers)
        return self._timers[0] if self._timers else None

    def fire(self, due_ms: int) -> None:
        """Make the timers ready that are due by this time."""
        while (timer := self.next_timer()) and timer.due_ms <= due_ms:
            self._ready.append(heapq.heappop(self._timers).handle)

    def postpone(self, ms: int) -> None:
        """Let all timers be due this much later."""
        self._timers = [timer._replace(due_ms=timer.due_ms + ms) for timer in self._timers]

    def unwind(self) -> None:
        """End all tasks. Left to the garbage collector, their `finally` blocks would run in the
        middle of some other turn."""
        for _ in range(_UNWIND_ROUNDS):
            for task in list(self._tasks):
                task.cancel()
            if not self._tasks and not self._generators:
                return
            if not self._tasks:
                generators = self._generators
                self._generators = []
                for generator in generators:
                    self.create_task(generator.aclose())
            self._run(_UNWIND_ROUNDS * len(self._tasks))
        _stubborn.append(self)

    def _keep_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if len(self._generators) % 64 == 63:  # now and then, drop those that have finished
            self._generators = [each for each in self._generators if each.ag_frame is not None]
        self._generators.append(generator)

    # -- for asyncio ----------------------------------------------------------------------------

    def time(self) -> float:
        return self.now_ms / 1000

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_later(self, delay: float, *call: Any, context: Any = None) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, *call, context=context)

    def call_at(
        self, when: float, callback: Any, *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        if when <= self.time():
            self._ready.append(handle)
            return handle
        due_ms = ceil(min(when, _NEVER_S) * 1000 - 0.01)  # a float's error must not add 1 ms
        due_ms = max(due_ms, self.now_ms + 1)
        timer = Timer(due_ms, next(self._numbers), self.now_ms, handle)
        heapq.heappush(self._timers, timer)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        if sys._getframe(1).f_code is asyncio.wrap_future.__code__:
            raise not_a_step("awaited a Ray reference, a run or a thread")
        return asyncio.Future(loop=self)

    def create_task(self, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task = RunTask(next(self._numbers), coroutine, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        pass

    def call_soon_threadsafe(self, *_: Any, **__: Any) -> NoReturn:
        error = not_a_step("used a thread")
        if asyncio._get_running_loop() is not self:  # the thread may keep the error to itself
            message = "a thread cannot wake the method"
            self.call_exception_handler({"message": message, "exception": error})
        raise error

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise not_a_step("used a thread, a socket or a subprocess")

    run_in_executor = getaddrinfo = getnameinfo = _refuse
    create_connection = create_unix_connection = create_datagram_endpoint = _refuse
    create_server = sock_connect = sock_accept = sock_recv = sock_sendall = _refuse
    add_reader = add_writer = subprocess_exec = subprocess_shell = _refuse


_stubborn: list[RunLoop] = []
"""The loops whose tasks ignore all cancellations. They must never be collected."""


def _set_for_asyncio(members: Iterable[Any] = ()) -> Set[Any]:
    """Stands for `set` in the module `asyncio.tasks`, and is the same outside of runs.

    `as_completed` starts its coroutines in the order of a set, and so of their addresses, before
    the loop sees any of them. Replacing that function would miss those who have imported it."""
    if not isinstance(asyncio._get_running_loop(), RunLoop):
        return set(members)
    if not isinstance(members, Collection):
        members = list(members)
    if all(isinstance(each, RunTask) for each in members):  # their order in a set does not vary
        return set(members)
    return dict.fromkeys(members).keys()
