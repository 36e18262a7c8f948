"""The event loop for the methods and steps of `hosted(shared_loop=True)` classes.

The loop lives as long as the process, like the global clients that are bound to it. On a test
island, all hosts and their replacements therefore share the same loop.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextvars import Context, ContextVar
from typing import Any, Final

from paxos_ray.durable.runtime.event_loops.loops import CANCEL_TIMEOUT_S, tasks_with
from paxos_ray.durable.runtime.observability.monitor import line_in
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.runtime.steps.step_loop import new_step_loop
from paxos_ray.durable.unstored.numeric_settings import GradientMode, gradient_mode
from paxos_ray.machines.classes.running_method import shared_loop_threads
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.frames import frames_of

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
    """Return the shared loop, starting it on first use. Thread-safe."""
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
