"""The tasks and futures of a `RunLoop`.

asyncio and user code keep them in sets, whose order must not vary between replays. They are
therefore hashed by sequence number instead of by address.
"""

import asyncio

# ruff: noqa: SLF001, D102 - implementing asyncio's interface requires its internals
import sys
import threading
from collections.abc import Iterable, Iterator
from threading import Thread
from typing import Any, Final

from paxos_ray.machines.classes.running_method import not_a_step

_IGNORED_CANCELLATIONS: Final = 100  # further cancellations are considered futile

_Gathering: Any = vars(asyncio.tasks)["_GatheringFuture"]

this_thread = threading.local()
"""A local whose `__dict__` identifies the current thread. Unlike an ID, that is never reused."""


class RunTask(asyncio.Task[Any]):
    """A task in a workflow run.

    Attributes:
        is_left: Whether the task was left behind by a wait such as `asyncio.wait`, or has a signal
            as its result, and nothing has since awaited it or seen that it is done.
        is_orphan: Whether the task kept running after its `gather` failed.
        overtaker: The name of the first step that the rest of the method called after the task was
            orphaned.
        signal: The signal name, if the task does nothing but receive a signal.
        is_overlooked: Whether a wait for the first completed task returned this receiving task
            along with others, and the method has not inspected it since.
    """

    signal = ""
    is_overlooked = False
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
        self.is_left = self.is_overlooked = False
        return super().__await__()

    def add_done_callback(self, callback: Any, /, **options: Any) -> None:
        self._waits += 1
        self.is_left = self.is_overlooked = False
        super().add_done_callback(callback, **options)
        owner = getattr(callback, "__self__", None)
        self._is_in_group |= isinstance(owner, asyncio.TaskGroup)
        # Up to 4.16, anyio ties a thread to a task before giving the thread any work. The callback
        # stays registered because it stops that thread.
        if isinstance(owner, Thread):
            raise not_a_step("used a thread")

    def remove_done_callback(self, callback: Any, /) -> int:
        removed = super().remove_done_callback(callback)
        self._waits -= removed
        self.is_left = self._waits == 1 and not super().done()  # the loop's own callback remains
        return removed

    def orphan(self) -> RunTask | None:
        """Return the nearest orphan among this task and its ancestors."""
        task: object = self
        while isinstance(task, RunTask):
            if task.is_orphan:
                return task
            task = task._parent
        return None

    def leave_until_seen(self) -> None:
        """Mark a task that is about to return a signal as left until it is inspected.

        Tasks in a task group are exempt, because the group awaits them but never inspects the
        result.
        """
        self.is_left = not self._is_in_group

    def cancel(self, msg: Any = None) -> bool:
        loop: Any = self.get_loop()
        loop.note_error(sys.exception())
        if self.cancelling() >= _IGNORED_CANCELLATIONS:
            loop.note_futile_cancellation()
        return super().cancel(msg)

    def done(self) -> bool:
        is_done = asyncio.Task.done(self)  # faster than `super`; runs for every entry
        self.is_left &= not is_done
        self.is_overlooked = False
        return is_done

    def result(self) -> Any:
        self.is_left = self.is_overlooked = False
        return super().result()

    def has_returned(self, any_value: bool) -> bool:
        """Return whether the task has a result, without clearing `is_left`.

        A result of None counts only if `any_value` is set.
        """
        if not super().done() or super().cancelled():
            return False
        return any_value or (super().exception() is None and super().result() is not None)


class TaskSet(set[Any]):
    """A set returned by `asyncio.wait`.

    Code handles a signal with no value by looking for its task in this set, so that counts as
    inspecting the task.
    """

    def __contains__(self, task: object) -> bool:
        return super().__contains__(_seen(task))

    def __iter__(self) -> Iterator[Any]:
        return map(_seen, super().__iter__())

    def pop(self) -> Any:
        return _seen(super().pop())


def _seen(task: Any) -> Any:
    if isinstance(task, RunTask):
        task.is_overlooked = False
    return task


def _number_of(future: Any) -> int:
    """Return a future's number, assigned lazily because few futures are ever hashed."""
    if future._number is None:
        numbers = getattr(future.get_loop(), "future_numbers", None)
        future._number = object.__hash__(future) if numbers is None else next(numbers)
    number: int = future._number
    return number


class Future(asyncio.Future[Any]):
    """A future in a workflow run.

    The class has the same name as asyncio's because the name can be part of a step's digest.
    """

    _number: int | None = None
    __hash__ = _number_of


class _GatheringFuture(_Gathering):  # type: ignore[misc]
    """Replaces the result type of `gather` in `asyncio.tasks`.

    Behavior outside runs is unchanged. Like `Future`, the class keeps the original name.
    """

    _number: int | None = None
    __hash__ = _number_of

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


def adopt_tasks(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Move tasks to the current thread's list, in order.

    Lets an event loop continue in another thread.

    asyncio lists each task with the thread that created it, and `all_tasks` looks only at the
    current thread's list.
    """
    for task in tasks:
        asyncio._unregister_task(task)
        asyncio._register_task(task)
