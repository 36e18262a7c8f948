"""A run's deterministic event loop.

The loop has no sockets, threads or clock, so the same entries always produce the same behavior. Any
thread can run it until all its tasks are blocked.
"""

# ruff: noqa: SLF001, D102 - implementing asyncio's interface requires its internals

import asyncio
import heapq
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Iterable, Set
from concurrent import futures as thread_futures
from contextvars import Context, copy_context
from itertools import count
from math import ceil
from threading import get_ident
from typing import Any, Final, NamedTuple, NoReturn

from paxos_ray.durable.unstored.numeric_settings import TORCH, GradientMode
from paxos_ray.durable.workflows.futures import (
    Future,
    RunTask,
    TaskSet,
    _GatheringFuture,
    adopt_tasks,
    this_thread,
)
from paxos_ray.durable.workflows.journal import VERSION, Version
from paxos_ray.machines.classes.running_method import not_a_step, workflow_threads
from paxos_ray.system.process_changes import replace

MAX_CALLBACKS: Final = 5_000_000
"""A method that needs this many callbacks for one entry is assumed to be polling.

The limit is a count rather than a duration so that a replay reaches the same verdict. Even a run
with as many steps as a journal can hold stays below it.
"""

FUTILE_CANCELLATION_COST: Final = 100
"""Cancelling a task that ignores cancellation counts as this many callbacks.

A cancelled anyio scope does this in a tight loop, and each iteration is much slower than an
`asyncio.sleep(0)`.
"""

_MIN_TIMERS_TO_DROP: Final = 1_000
_NEVER_S: Final = 1e11  # the year 5138
_UNWIND_ROUNDS: Final = 100
_MAX_OVERLOOKED: Final = 100

_Loop: Any = asyncio.AbstractEventLoop
_original_wait: Final = vars(asyncio.tasks)["_wait"]
_swap_current_task: Final = vars(asyncio.tasks)["_swap_current_task"]


class Timer(NamedTuple):
    """A callback that was scheduled at `since_ms`."""

    due_ms: int
    number: int
    since_ms: int
    handle: asyncio.TimerHandle


class InlineExecutor(thread_futures.Executor):
    """Calls each function immediately in the calling thread; see `RunContext.executor`."""

    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> thread_futures.Future[Any]:
        outcome = thread_futures.Future[Any]()
        try:
            outcome.set_result(function(*args, **kwargs))
        except Exception as error:  # noqa: BLE001 - stored in the future
            outcome.set_exception(error)
        return outcome


class _Generator(NamedTuple):
    """An async generator, with the context variables and the task that started it."""

    generator: Any
    variables: Context
    task: Any


class RunLoop(_Loop):  # type: ignore[misc]
    """The event loop that runs one workflow method.

    `report` receives errors that nothing awaits. `version` is the run's journal version.
    """

    def __init__(
        self, seed: int, report: Callable[[dict[str, Any]], None], version: int = VERSION
    ) -> None:
        self.version = version
        self.has_equal_handles = version >= Version.EQUAL_HANDLES
        """Read by `handles.identified`."""
        self.now_ms = 0
        self.is_spinning = False
        """Whether the loop's tasks have exceeded `MAX_CALLBACKS`. Only `unwind` runs them again."""
        self.has_error = False
        """Whether an error affected a task during the current `run` call.

        This is set if an error ends a task, or if a task is cancelled while an error is being
        handled. asyncio's `TimeoutError` does not count.
        """
        self.orphans: list[RunTask] = []
        """The orphaned tasks that no step has overtaken yet."""
        self.has_had_orphans = False
        self.overlooked: list[RunTask] = []
        """A bounded list of tasks that may have `is_overlooked` set."""
        self._is_unwinding = False
        self.closes_generators = False
        """Whether `unwind` has started closing the async generators that the method left open."""
        self.call_exception_handler = report
        self._ready: deque[asyncio.Handle] = deque()
        self._callbacks_left = 0
        self._gradient_mode = GradientMode()
        self._timers: list[Timer] = []
        self._cancelled_timers = 0  # since the last purge
        self._numbers = count(seed)  # asyncio keeps all loops' tasks in one set
        # A separate counter, because open runs depend on the sequence in `_numbers`.
        self.future_numbers = count(seed + (1 << 48))
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._thread = this_thread.__dict__  # whose list has the tasks
        # Hold references so that the garbage collector does not finalize the generators.
        self._generators: list[_Generator] = []
        if vars(asyncio.tasks).get("set") is not _set_for_asyncio:  # patch only processes with runs
            replace(asyncio.tasks, "_wait", lambda _: _wait)
            replace(asyncio.tasks, "_GatheringFuture", lambda _: _GatheringFuture)
            replace(asyncio.tasks, "set", lambda _: _set_for_asyncio, set)  # last: checked above

    def run(self) -> None:
        """Run callbacks until none remain or `is_spinning` is set."""
        self.has_error = False
        if not self.is_spinning:
            if TORCH in sys.modules:
                self._gradient_mode.run(self._run, MAX_CALLBACKS)
            else:
                self._run(MAX_CALLBACKS)
            self.is_spinning = bool(self._ready)

    def _run(self, most: int) -> None:
        if self._thread is not this_thread.__dict__:
            self._thread = this_thread.__dict__
            adopt_tasks(self._tasks)
        hooks = sys.get_asyncgen_hooks()
        outer = asyncio._get_running_loop()
        # A thread has only one current task, and a replay can run inside a program's own.
        outer_task = outer and _swap_current_task(outer, None)
        sys.set_asyncgen_hooks(self._keep_generator, None)
        asyncio._set_running_loop(self)
        workflow_threads.add(get_ident())
        self._callbacks_left = most
        try:
            while self._ready and self._callbacks_left > 0:
                self._callbacks_left -= 1
                handle = self._ready.popleft()
                if not handle.cancelled():
                    try:
                        handle._run()
                    except SystemExit, KeyboardInterrupt:
                        pass  # already stored as the task's exception
        finally:
            workflow_threads.discard(get_ident())
            asyncio._set_running_loop(outer)
            if outer_task is not None:
                _swap_current_task(outer, outer_task)
            sys.set_asyncgen_hooks(*hooks)

    def note_error(self, error: BaseException | None) -> None:
        """See `has_error`."""
        self.has_error |= isinstance(error, Exception) and type(error) is not TimeoutError

    def note_futile_cancellation(self) -> None:
        """See `FUTILE_CANCELLATION_COST`."""
        if self.version >= Version.FUTILE_CANCELLATIONS:
            self._callbacks_left -= FUTILE_CANCELLATION_COST

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        self.note_error(task._exception)  # `exception()` would mark it as retrieved

    def keep_order(self, futures: list[asyncio.Future[Any]]) -> None:
        """Make the next callbacks of these finished futures run in list order.

        The callbacks are about to be added in set order.
        """
        ranks = {id(future): rank for rank, future in enumerate(futures)}

        def sort() -> None:
            others: list[asyncio.Handle] = []  # these start tasks for the same call
            found: list[Any] = []
            while self._ready and len(found) < len(futures):
                handle: Any = self._ready.popleft()
                is_found = handle._args and id(handle._args[0]) in ranks
                (found if is_found else others).append(handle)
            found.sort(key=lambda each: ranks[id(each._args[0])])
            self._ready.extendleft(reversed(others + found))

        self.call_soon(sort)

    def overtake_orphans(self, task: object, step: str) -> None:
        """Mark the orphans as overtaken when a non-orphaned task calls a step."""
        if isinstance(task, RunTask) and task.orphan() is None:
            for orphan in self.orphans:
                if not orphan.cancelling():  # otherwise the host knows if the step waits for it
                    orphan.overtaker = step
            self.orphans = []

    def overtaker_of(self, task: object) -> str:
        """Return the overtaker of a task's nearest orphan, or "" if none. See `RunTask`."""
        orphan = task.orphan() if isinstance(task, RunTask) else None
        return "" if orphan is None else orphan.overtaker

    def next_timer(self) -> Timer | None:
        """Return the earliest timer that has not been cancelled."""
        while self._timers and self._timers[0].handle.cancelled():
            heapq.heappop(self._timers)
        return self._timers[0] if self._timers else None

    async def end_activation(self) -> None:
        """Wait for a timer that is already due, so that the host commits before this returns."""
        fired = asyncio.Event()
        handle = asyncio.TimerHandle(self.time(), fired.set, (), self)
        heapq.heappush(self._timers, Timer(self.now_ms, next(self._numbers), self.now_ms, handle))
        try:
            await fired.wait()
        finally:
            handle.cancel()

    def fire(self, due_ms: int) -> None:
        """Schedule the callbacks of all timers that are due by `due_ms`."""
        while (timer := self.next_timer()) and timer.due_ms <= due_ms:
            self._ready.append(heapq.heappop(self._timers).handle)

    def postpone(self, ms: int) -> None:
        """Delay all timers by `ms` milliseconds."""
        self._timers = [timer._replace(due_ms=timer.due_ms + ms) for timer in self._timers]

    def unwind(self) -> None:
        """Cancel and finish all tasks.

        If they were left to the garbage collector, their `finally` blocks would run in the middle
        of an unrelated turn.
        """
        self._is_unwinding = True
        for _ in range(_UNWIND_ROUNDS):
            for task in list(self._tasks):
                task.cancel()
            if not self._tasks and not self._generators:
                return
            if not self._tasks:
                generators = self._generators
                self._generators = []
                self.closes_generators = True
                # Without its context variables, a generator's messages would really be sent.
                for generator, variables, _ in generators:
                    self.create_task(generator.aclose(), context=variables)
            self._run(_UNWIND_ROUNDS * len(self._tasks))
        _uncancellable_loops.append(self)

    async def closing_generators(self, method: Coroutine[Any, Any, Any]) -> Any:
        """Await the run's method, then close the async generators that it has left open.

        As in `asyncio.run`, their `finally` blocks still have an effect. The oldest goes first,
        since it may be using later ones.
        """
        try:
            return await method
        finally:
            # Unless the run is only leaving memory, by `unwind` or by garbage collection.
            if self._generators and asyncio._get_running_loop() is self:
                while not self._is_unwinding and (left := self._take_left_generator()):
                    await self.create_task(left.generator.aclose(), context=left.task.get_context())

    def _take_left_generator(self) -> _Generator | None:
        """Remove and return the oldest open generator that no other task is using."""
        main = asyncio.current_task()
        for index, (generator, _, task) in enumerate(self._generators):
            is_left = task is not None and (task is main or task.done())
            if is_left and generator.ag_frame is not None and not generator.ag_running:
                return self._generators.pop(index)
        return None

    def _keep_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if len(self._generators) % 64 == 63:  # periodically drop finished generators
            self._generators = [each for each in self._generators if each.generator.ag_frame]
        self._generators.append(_Generator(generator, copy_context(), asyncio.current_task()))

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
        due_ms = ceil(min(when, _NEVER_S) * 1000 - 0.01)  # floating-point error must not add 1 ms
        due_ms = max(due_ms, self.now_ms + 1)
        timer = Timer(due_ms, next(self._numbers), self.now_ms, handle)
        heapq.heappush(self._timers, timer)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        if sys._getframe(1).f_code is asyncio.wrap_future.__code__:
            raise not_a_step("awaited a Ray reference, a run or a thread")
        return Future(loop=self)

    def create_task(self, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        if self._thread is not this_thread.__dict__:
            self._thread = {}  # the tasks are now in the lists of two threads
        task = RunTask(next(self._numbers), coroutine, loop=self, **options)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def get_debug(self) -> bool:
        # Every new future calls this. It is anyio 4.17's only call to the loop before it hands work
        # to a thread.
        if sys._getframe(1).f_code.co_qualname == "WorkerThreadPool.submit":
            raise not_a_step("used a thread")
        return False

    def get_task_factory(self) -> None:
        return None

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Purge cancelled timers periodically so that a spinning method cannot fill memory."""
        self._cancelled_timers += 1
        if self._cancelled_timers > max(len(self._timers) // 2, _MIN_TIMERS_TO_DROP):
            self._cancelled_timers = 0
            self._timers = [timer for timer in self._timers if not timer.handle.cancelled()]
            heapq.heapify(self._timers)

    def call_soon_threadsafe(self, *_: Any, **__: Any) -> NoReturn:
        error = not_a_step("used a thread")
        if asyncio._get_running_loop() is not self:  # the thread may swallow the error
            message = "a thread cannot wake the method"
            self.call_exception_handler({"message": message, "exception": error})
        raise error

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise not_a_step("used a thread, a socket or a subprocess")

    def run_in_executor(self, executor: Any, function: Any, *args: Any) -> asyncio.Future[Any]:
        if not isinstance(executor, InlineExecutor):
            self._refuse()
        future = self.create_future()
        try:
            future.set_result(function(*args))
        except Exception as error:  # noqa: BLE001 - stored in the future
            future.set_exception(error)
        return future

    getaddrinfo = getnameinfo = _refuse
    create_connection = create_unix_connection = create_datagram_endpoint = _refuse
    create_server = sock_connect = sock_accept = sock_recv = sock_sendall = _refuse
    add_reader = add_writer = subprocess_exec = subprocess_shell = _refuse


_uncancellable_loops: list[RunLoop] = []
"""Loops whose tasks ignore all cancellations. They must never be garbage collected."""


async def _wait(futures: Any, limit_s: Any, return_when: str, loop: Any) -> Any:
    """Wrap the implementation of `asyncio.wait`. Behavior outside runs is unchanged."""
    done, pending = await _original_wait(futures, limit_s, return_when, loop)
    if isinstance(loop, RunLoop) and return_when == asyncio.FIRST_COMPLETED and len(done) > 1:
        receivers = [each for each in done if isinstance(each, RunTask) and each.signal]
        earlier = [each for each in loop.overlooked if each.is_overlooked]
        loop.overlooked = (earlier + receivers)[:_MAX_OVERLOOKED]
        for task in receivers:
            task.is_overlooked = task.has_returned(any_value=True)
    return done, pending


def _set_for_asyncio(members: Iterable[Any] | None = None) -> Set[Any]:
    """Replace `set` in the `asyncio.tasks` module. Behavior outside runs is unchanged.

    `as_completed` starts its coroutines in set order, which depends on their addresses, before the
    loop sees any of them. Patching `as_completed` itself would miss code that has already imported
    it. The function then builds a second set, which determines the order of futures that are
    already finished.
    """
    loop = asyncio._get_running_loop()
    if not isinstance(loop, RunLoop):
        return set() if members is None else set(members)
    if members is None:
        return TaskSet()
    if not isinstance(members, Collection):
        members = list(members)
    futures = (each for each in dict.fromkeys(members) if isinstance(each, asyncio.Future))
    finished = list(filter(asyncio.Future.done, futures))  # `RunTask.done` would mark it as seen
    # The order of tasks in a set varies only with new code. Earlier journals rely on it.
    if len(finished) > 1 and (
        loop.version >= Version.FINISHED_IN_ORDER or not _are_tasks(finished)
    ):
        loop.keep_order(finished)
    return set(members) if _are_tasks(members) else dict.fromkeys(members).keys()


def _are_tasks(members: Iterable[Any]) -> bool:
    return all(isinstance(each, RunTask) for each in members)
