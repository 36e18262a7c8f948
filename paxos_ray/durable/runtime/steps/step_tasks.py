"""Runs and cancels the asyncio tasks of step attempts that await something.

An attempt may await a coroutine, a Ray task or a handle call, and each is stopped differently. A
coroutine is cancelled. A Ray task is asked to stop, then killed once the attempt exceeds its grace
period. A handle call will be applied regardless, so the attempt keeps waiting for it and its result
is recorded as late.
"""

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.durable.handles import ActorMethod
from paxos_ray.durable.runtime.actor_loops import process_loop
from paxos_ray.durable.runtime.hooks import (
    DJANGO,
    async_connections,
)
from paxos_ray.durable.runtime.steps.step_loop import Awaiting, new_step_loop, serve
from paxos_ray.durable.workflows.steps import Attempt

_KILL_S: Final = 5.0  # how long Ray may take to kill a task


class StepTasks:
    """The asyncio tasks for one `StepRunner`'s steps, in a lazily created event loop.

    Args:
        uses_process_loop: Whether to use the shared process-wide loop instead of a new one.
        has_own_thread: Whether a new loop has a dedicated thread. If not, the caller must call
            `serve`.
    """

    def __init__(self, client: Client, uses_process_loop: bool, has_own_thread: bool) -> None:
        self._client = client
        self._uses_process_loop = uses_process_loop
        self._has_own_thread = has_own_thread
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        """The running tasks. Tracked only in the process-wide loop, which cannot be stopped."""
        self._is_closed = False
        self._lock = threading.Lock()

    def start(self, work: Callable[[], Coroutine[Any, Any, None]], awaitable: Any) -> None:
        """Start a task for `work`, which awaits the step function's return value.

        The task inherits the calling thread's context variables.
        """

        def close_coroutine(_: object = None) -> None:
            """Avoid Python's "never awaited" warning if, for example, the host stops first."""
            if inspect.iscoroutine(awaitable):
                awaitable.close()

        def begin() -> None:
            if DJANGO in sys.modules:
                async_connections.check()
            task = asyncio.create_task(work())
            task.add_done_callback(close_coroutine)
            if self._uses_process_loop:
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

        with self._lock:
            if not self._is_closed:
                if self._loop is None:
                    self._loop = self._new_loop()
                self._loop.call_soon_threadsafe(begin)
                return
        close_coroutine()

    def serve(self, on_error: Callable[[BaseException], None]) -> None:
        """Run the loop, if there is one, in this thread until `close` is called.

        `on_error` receives errors raised outside any task, such as in a signal handler.
        """
        if self._loop is not None:
            serve(self._loop, on_error)

    def interrupt(self, attempt: Attempt) -> None:
        """Cancel whatever a stopped or abandoned attempt is awaiting. Thread-safe."""
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self.cancel, attempt)

    def close(self) -> None:
        """Cancel all tasks and start no new ones. Thread-safe."""
        with self._lock:
            self._is_closed = True
            if self._loop is not None:
                self._loop.call_soon_threadsafe(self._end_tasks, self._loop)

    def _new_loop(self) -> asyncio.AbstractEventLoop:
        return process_loop() if self._uses_process_loop else new_step_loop(self._has_own_thread)

    def _end_tasks(self, loop: asyncio.AbstractEventLoop) -> None:
        if not self._uses_process_loop:
            loop.stop()  # its tasks are cancelled when it is closed
        for task in self._tasks:
            task.cancel()

    # -- in the loop's thread -------------------------------------------------------------------

    def cancel(self, attempt: Attempt) -> None:
        """Cancel a stopped or abandoned attempt's work, as far as possible."""
        awaiting: Awaiting | None = attempt.task
        if awaiting is None:
            return
        task = awaiting.task
        if attempt.is_ray_task:
            self._client.link.hosts.cancel_task(awaiting.awaitable, force=attempt.is_abandoned)
            if attempt.is_abandoned:  # a Ray actor method cannot be killed
                task.get_loop().call_later(_KILL_S, task.cancel)
        elif not _is_plain_call(attempt, awaiting.awaitable):
            attempt.has_noticed = True
            task.cancel()

    def on_cancelled_wait(self, awaiting: Awaiting, reference: Any) -> None:
        """Cancel the Ray task that a step's coroutine no longer awaits, if the attempt was stopped.

        Otherwise, the coroutine hit its own timeout and may await the ObjectRef again.
        """
        hosts = self._client.link.hosts
        if reference in awaiting.ray_tasks or not hosts.is_task(reference):
            return
        if awaiting.attempt.is_over and awaiting.attempt.task is awaiting:
            awaiting.ray_tasks.add(reference)
            # Ray drops a cancellation, even a forced one, while an earlier one is in flight.
            hosts.cancel_task(reference, force=awaiting.attempt.is_abandoned)

    async def end_ray_tasks(self, awaiting: Awaiting) -> None:
        """Wait for a coroutine's cancelled Ray tasks, and kill them after the grace period."""
        references = awaiting.ray_tasks.copy()
        if not awaiting.attempt.is_abandoned:
            with suppress(asyncio.CancelledError):  # the attempt was just abandoned
                await asyncio.gather(*references, return_exceptions=True)
        for reference in references:
            self._client.link.hosts.cancel_task(reference, force=True)


def _is_plain_call(attempt: Attempt, awaitable: Any) -> bool:
    """Return whether an attempt is awaiting a handle call, which is applied regardless.

    A workflow call does not count: its run may take days and has its own journal.
    """
    function = getattr(attempt.step.call, "func", None)
    is_workflow = isinstance(function, ActorMethod) and function._is_workflow  # noqa: SLF001
    return isinstance(awaitable, Response) and not is_workflow
