"""The event loop that runs step coroutines."""

import asyncio
import inspect
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context, ContextVar
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos_ray.durable.host.steps.step_threads import MAX_STEP_THREADS
from paxos_ray.durable.runtime.event_loops import discard, new_loop
from paxos_ray.durable.runtime.hooks import LoopThreads
from paxos_ray.durable.runtime.workers import outlasting_ray
from paxos_ray.durable.workflow_contexts.handled_errors import call_for_handler
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.system import real_time

_THREADS_STUCK_S: Final = 10.0

_WRAP_FUTURE: Final = asyncio.wrap_future.__code__


class Awaiting(NamedTuple):
    """An attempt that is awaiting something in the event loop.

    Attributes:
        task: The attempt's asyncio task.
        awaitable: What the task awaits.
        threads: The threads that the task started.
        ray_tasks: The Ray tasks that were cancelled along with it.
        on_cancelled_wait: Called with each ObjectRef that the task stops waiting for.
    """

    attempt: Attempt
    task: asyncio.Task[None]
    awaitable: Any
    threads: set[Future[Any]]
    ray_tasks: set[Any]
    on_cancelled_wait: Callable[[Awaiting, Any], None]

    def on_thread_done(self, thread: Future[Any]) -> None:
        """Stop tracking a thread, which may end before the loop cancels its stopped attempt."""
        if self.attempt.is_over and not (thread.cancelled() or thread.exception()):
            self.attempt.has_late_thread = True
        self.threads.discard(thread)


current_awaiting: ContextVar[Awaiting | None] = ContextVar("paxos_ray awaiting", default=None)


class _Threads(LoopThreads):
    """A step loop's `asyncio.to_thread` pool. Threads keep running if their step is cancelled."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(MAX_STEP_THREADS, "asyncio")
        self._loop = loop
        self._unfinished: dict[Future[Any], Attempt] = {}
        self._is_watching = False

    def submit(self, function: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        if (error := sys.exception()) is not None:
            function = partial(call_for_handler, error, function)
        future = super().submit(function, *args, **kwargs)
        if (awaiting := current_awaiting.get()) is not None:
            awaiting.threads.add(future)
            future.add_done_callback(awaiting.on_thread_done)
            self._unfinished[future] = awaiting.attempt
            future.add_done_callback(self._unfinished.pop)
            if len(self._unfinished) > MAX_STEP_THREADS and not self._is_watching:
                self._watch([])
        return future

    def _watch(self, earlier: list[Future[Any]]) -> None:
        """While work is queued, warn if steps that wait for runs keep occupying every thread."""
        unfinished = self._unfinished.copy()
        taken = list(islice(unfinished, MAX_STEP_THREADS))
        self._is_watching = len(unfinished) > MAX_STEP_THREADS
        if not self._is_watching:
            return
        self._loop.call_later(_THREADS_STUCK_S, self._watch, taken, context=Context())
        steps = {unfinished[future] for future in taken}
        if taken == earlier and all(step.context._awaited_actors() for step in steps):  # noqa: SLF001
            first = unfinished[taken[0]]
            first.context._group.warn(  # noqa: SLF001 - internal API
                f"all {MAX_STEP_THREADS:,} threads for asyncio.to_thread in a host belong to "
                f"steps that wait for other actors or runs, such as {first.method}. If those also "
                "need a thread, they will deadlock. Write `await run`, which does not use a "
                "thread"
            )


def new_step_loop(has_own_thread: bool) -> asyncio.AbstractEventLoop:
    """Create a step loop, which a new thread or else the caller runs until it is stopped."""
    # A turn loop does not have the socket that signal handlers need.
    loop = (
        new_loop(is_shared=True) if has_own_thread else real_time.unfreeze(asyncio.new_event_loop())
    )
    loop.set_default_executor(_Threads(loop))
    report_cancelled_waits(loop, _on_cancelled_wait)
    if has_own_thread:
        threading.Thread(
            target=outlasting_ray(serve), args=[loop], name="paxos_ray steps", daemon=True
        ).start()
    return loop


def _on_cancelled_wait(reference: Any) -> None:
    if (awaiting := current_awaiting.get()) is not None:
        awaiting.on_cancelled_wait(awaiting, reference)


def serve(
    loop: asyncio.AbstractEventLoop, on_error: Callable[[BaseException], None] | None = None
) -> None:
    """Run a loop until it is stopped, then close it.

    `on_error` receives errors raised outside any task, such as in a signal handler.
    """
    while True:
        try:
            loop.run_forever()
            break
        except (SystemExit, KeyboardInterrupt) as error:
            if on_error is not None and not _is_from_task(error):
                on_error(error)
        except BaseException as error:  # a signal handler runs wherever the loop is waiting
            if on_error is None:
                raise
            on_error(error)
    discard(loop)


def _is_from_task(error: BaseException) -> bool:
    codes = [frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__)]
    return any(code.co_flags & inspect.CO_COROUTINE for code in codes)


def report_cancelled_waits(loop: asyncio.AbstractEventLoop, report: Callable[[Any], None]) -> None:
    """Arrange to call `report` with each ObjectRef whose wait is cancelled in this loop.

    Ray does not cancel a task when a wait for its ObjectRef is cancelled, and offers no hook for
    it. However, each wait passes a future with an `object_ref` attribute to `asyncio.wrap_future`,
    which asks the loop to create another future.

    The callback runs with the waiting task's context variables, before that task resumes.
    """
    create_plain_future = loop.create_future

    def on_done(reference: Any, future: asyncio.Future[Any]) -> None:
        if future.cancelled():
            report(reference)

    def create_future() -> asyncio.Future[Any]:
        future = create_plain_future()
        caller = sys._getframe(1)  # noqa: SLF001 - documented
        if caller.f_code is _WRAP_FUTURE:
            reference = getattr(caller.f_locals.get("future"), "object_ref", None)
            if reference is not None:
                future.add_done_callback(partial(on_done, reference))
        return future

    loop.create_future = create_future  # type: ignore[method-assign]
