"""Many processes on one event loop, in virtual time."""

import asyncio
import contextvars
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from tests.support.fake_cluster import SimulatedLoop


@dataclass(eq=False)
class Process:
    """A process on a machine. Its callbacks wait while it is frozen, and never run once it ends."""

    machine: int
    node: str
    actor: Any = None
    has_ended: bool = False
    was_restarted: bool = False
    postponed: list[asyncio.Handle] | None = None  # a list while it is frozen
    on_end: list[Callable[[], None]] = field(default_factory=list)

    def run(self, callback: Callable[..., Any], *arguments: Any) -> None:
        """Schedule a callback in this process."""
        context = contextvars.Context()
        context.run(current.set, self)
        asyncio.get_running_loop().call_soon(callback, *arguments, context=context)

    def end(self) -> None:
        """Kill the process."""
        if not self.has_ended:
            self.has_ended = True
            for callback in self.on_end:
                outside(0.0, callback)

    def freeze(self) -> None:
        """Suspend the process until `thaw`."""
        self.postponed = []

    def thaw(self) -> None:
        """Resume the process."""
        postponed, self.postponed = self.postponed or [], None
        asyncio.get_running_loop()._ready.extend(postponed)


current: contextvars.ContextVar[Process | None] = contextvars.ContextVar("process", default=None)

_OUTSIDE = contextvars.Context()


def outside(delay_s: float, callback: Callable[..., Any], *arguments: Any) -> None:
    """Schedule a callback that belongs to no process, so that it runs whichever of them end."""
    asyncio.get_running_loop().call_later(delay_s, callback, *arguments, context=_OUTSIDE)


_run_handle = asyncio.Handle._run


def _run_in_process(handle: asyncio.Handle) -> None:
    process = handle._context.get(current)
    if process is None or (not process.has_ended and process.postponed is None):
        _run_handle(handle)
    elif not process.has_ended:
        process.postponed.append(handle)


class _Handle(asyncio.Handle):
    __slots__ = ()
    _run = _run_in_process


class _TimerHandle(asyncio.TimerHandle):
    __slots__ = ()
    _run = _run_in_process


class ProcessLoop(SimulatedLoop):
    """An event loop that runs each callback only while its process runs."""

    def __init__(self) -> None:
        super().__init__()
        members = {"__hash__": self.stable_hash()}
        self._future = type("Future", (asyncio.Future,), members)
        task_class = type("Task", (asyncio.Task,), members)

        def create_task(loop: Any, work: Any, **options: Any) -> Any:
            task = task_class(work, loop=loop, **options)
            task.process = current.get()
            return task

        self.set_task_factory(create_task)

    def stable_hash(self) -> Callable[[Any], int]:
        """Return a `__hash__` that ignores memory addresses, so that sets keep their order."""
        numbers = count()

        def hash_of(each: Any) -> int:
            if not hasattr(each, "_number"):
                each._number = next(numbers)
            return each._number

        return hash_of

    def create_future(self) -> asyncio.Future[Any]:
        return self._future(loop=self)

    def call_soon(self, callback: Any, *arguments: Any, context: Any = None) -> asyncio.Handle:
        handle = super().call_soon(callback, *arguments, context=context)
        handle.__class__ = _Handle
        return handle

    def call_soon_threadsafe(self, callback: Any, *arguments: Any, context: Any = None) -> Any:
        return self.call_soon(callback, *arguments, context=context)

    def call_at(self, when: float, callback: Any, *arguments: Any, context: Any = None) -> Any:
        handle = super().call_at(when, callback, *arguments, context=context)
        handle.__class__ = _TimerHandle
        return handle
