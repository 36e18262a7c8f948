"""Provides event loops for `async` actor methods.

By default, a turn borrows a loop and runs it in the turn's own thread, so a blocking method does
not delay other actors. After the turn, leftover tasks are cancelled and the loop returns to the
pool. However, transient values such as connections are often bound to the loop that created them,
so an actor that has any *keeps* its loop between turns until it is evicted from memory.

A class with `shared_loop` instead runs all its coroutines in one process-wide loop. See
`process_loop`.
"""

import asyncio
import os
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.diagnostics.notices import Notices
from paxos_ray.durable.runtime.event_loops import (
    CANCEL_TIMEOUT_S,
    Loops,
    discard,
    has_tasks,
    tasks_with,
)
from paxos_ray.durable.runtime.hooks import (
    DJANGO,
    async_connections,
)
from paxos_ray.durable.runtime.observability.monitor import line_in
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.runtime.transients import Transients
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.unstored.numeric_settings import GradientMode, gradient_mode
from paxos_ray.durable.workflows.futures import adopt_tasks
from paxos_ray.machines.classes.running_method import shared_loop_threads
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.frames import frames_of

MAX_KEPT_LOOPS: Final = 1_000
"""The maximum number of actors that keep an event loop between turns.

Each loop may use two file descriptors. Actors beyond this limit recreate their transient values in
every `async` turn.
"""

_TASK_WARNING: Final = (
    "returned before one of its asyncio tasks, which is now cancelled or left paused. Await the "
    "task, or do the work in a message or a timer"
)

BLOCKED_S: Final = 10.0
"""How long a turn runs before it checks whether the loop is blocked.

The turn raises an alarm if the loop then runs no callback for the same length of time.
"""

_lock = module_lock(globals(), "_lock", threading.Lock)
_loops: Final[dict[int, asyncio.AbstractEventLoop]] = {}  # by PID: threads do not survive a fork
_tasks: Final[ContextVar[set[asyncio.Task[Any]] | None]] = ContextVar(
    "paxos_ray tasks", default=None
)
"""The unfinished tasks that the current turn created."""


def process_loop() -> asyncio.AbstractEventLoop:
    """Return the shared loop, starting it on first use. Thread-safe.

    The loop lives as long as the process, like the global clients that are bound to it. On a test
    island, all hosts and their replacements therefore share the same loop.
    """
    from paxos_ray.durable.runtime.steps.step_loop import new_step_loop

    with _lock:
        loop = _loops.get(os.getpid())
        if loop is None:
            loop = _loops[os.getpid()] = new_step_loop(has_own_thread=True)
            _note_tasks(loop)
            shared_loop_threads.clear()
            loop.call_soon_threadsafe(_note_thread, context=Context())
        return loop


class SharedTurn:
    """Runs a turn's `coroutine` for an actor `instance` in the shared loop."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], instance: Instance) -> None:
        self._coroutine = coroutine
        self._instance = instance
        self._outcome = Future[None]()
        self._result: Any = None
        self._errors: list[BaseException] = []
        self._task: asyncio.Task[None] | None = None  # the loop has only a weak reference
        self.has_left_tasks = False
        """Whether the coroutine returned while a task that references the actor was running."""

    def complete(self, package: str, alarm: Callable[[str], None]) -> Any:
        """Run the coroutine with this thread's context variables and return its result.

        The actor's `package` counts as user code.
        """
        loop = process_loop()
        gradient_mode.set(GradientMode())
        loop.call_soon_threadsafe(self._begin)
        while not wait([self._outcome], BLOCKED_S).done:
            if _is_blocked(loop):
                frames = frames_of(next(iter(shared_loop_threads), 0))
                place = line_in(frames, package)
                alarm(
                    f"the event loop that async methods and steps share has been blocked for "
                    f"{BLOCKED_S:g} s{place and f', at {place}'}. Await such a call, or move it "
                    "into asyncio.to_thread"
                )
        if self._errors:
            raise self._errors.pop()  # pop avoids a reference cycle through the traceback
        return self._result

    def _begin(self) -> None:
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(lambda _: self._outcome.set_result(None))

    async def _run(self) -> None:
        tasks: set[asyncio.Task[Any]] = set()
        _tasks.set(tasks)
        try:
            self._result = await self._coroutine
        except BaseException as error:  # noqa: BLE001 - the turn's thread raises it
            self._errors.append(error)
        # A leftover task could mutate the state while it is being stored, or outside any turn.
        actor = self._instance.object
        if actor is not None and (left := tasks_with([t for t in tasks if not t.done()], actor)):
            self.has_left_tasks = not self._errors
            for task in left:
                task.cancel()
            await asyncio.wait(left, timeout=CANCEL_TIMEOUT_S)


def _is_blocked(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether a loop fails to run a new callback within `BLOCKED_S`."""
    has_run = threading.Event()
    loop.call_soon_threadsafe(has_run.set, context=Context())
    return not has_run.wait(BLOCKED_S)


def _note_thread() -> None:
    shared_loop_threads.add(threading.get_ident())


def _note_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Track a loop's new tasks in `_tasks`. Libraries would overwrite a task factory."""
    create_plain_task = loop.create_task

    def create_task(*args: Any, **kwargs: Any) -> asyncio.Task[Any]:
        task = create_plain_task(*args, **kwargs)
        if (tasks := _tasks.get()) is not None:
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        return task

    loop.create_task = create_task  # type: ignore[method-assign]


class ActorLoops:
    """The event loops for one actor class, `code`, from the user's `package`. Thread-safe."""

    def __init__(
        self, code: ActorClass, transients: Transients, package: str, notices: Notices
    ) -> None:
        self._code = code
        self._transients = transients
        self._package = package
        self._notices = notices
        self._pool = Loops()
        self._kept: dict[asyncio.AbstractEventLoop, weakref.finalize[Any, Any]] = {}
        """The loops kept by idle actors, each with a finalizer that closes it with its actor."""

    def complete(self, turn: Turn, instance: Instance, coroutine: Any) -> Any:
        """Run a turn's coroutine to completion and return its result.

        If this sets `instance.loop`, the caller must later call `after_turn`.
        """
        if DJANGO in sys.modules:
            async_connections.check()
        if self._code.hosting.shared_loop:
            shared = SharedTurn(_cancellable(turn, coroutine), instance)
            try:
                return shared.complete(self._package, self._notices.alarm_soon)
            finally:
                if shared.has_left_tasks:
                    self._notices.warn(f"{turn.method} {_TASK_WARNING}")
        if instance.loop is not None:  # its last turn may have run in another thread
            adopt_tasks(asyncio.all_tasks(instance.loop))
        loop = instance.loop or self._pool.take()
        instance.loop = loop
        finalizer = self._kept.pop(loop, None)
        if finalizer is not None:  # `close` must not close a running loop
            finalizer.detach()
        return loop.run_until_complete(_cancellable(turn, coroutine))

    def after_turn(self, turn: Turn, instance: Instance, loop: asyncio.AbstractEventLoop) -> None:
        """Let the actor keep `loop` if it has transient values, or else reclaim the loop."""
        if instance.is_stored and self._has_left_tasks(instance, loop):
            self._notices.warn(f"{turn.method} {_TASK_WARNING}")
        if self._transients.has_others(instance.object) and not self._pool.closed:
            if loop in self._kept:
                return
            if len(self._kept) < MAX_KEPT_LOOPS:
                self._kept[loop] = weakref.finalize(instance, self._discard, loop)
                return
            # Discard the loop first, while the values still keep its tasks from being collected.
            discard(loop)
            instance.loop = None
            for name in self._transients.others:  # they must not outlive their loop
                vars(instance.object).pop(name, None)
            return
        instance.loop = None
        if self._transients.others:  # old values' connections may still be registered with the loop
            end = self._kept.get(loop, partial(discard, loop))
            end()
        else:
            self._pool.release(loop)

    def close(self) -> None:
        """Close the loops. A running turn's loop is closed when the turn ends."""
        self._pool.close()
        for end in self._kept.copy().values():
            end()

    def _has_left_tasks(self, instance: Instance, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether the method left a task behind.

        Transient values may have tasks of their own, such as a connection's reader. For a class
        with transient attributes, only tasks that reference the actor count.
        """
        if self._transients.others:
            return bool(tasks_with(asyncio.all_tasks(loop), instance.object))
        return has_tasks(loop)

    def _discard(self, loop: asyncio.AbstractEventLoop) -> None:
        self._kept.pop(loop, None)
        discard(loop)


async def _cancellable(turn: Turn, coroutine: Any) -> Any:
    """Await a coroutine in a task that `Runner.interrupt` can find."""
    turn.task = asyncio.current_task()
    try:
        # If the turn was cancelled before it had a task, `interrupt` found nothing to cancel.
        if turn.is_cancelled and turn.task is not None:
            turn.task.cancel()
        return await coroutine
    finally:
        turn.task = None
