"""The tasks and futures of a `RunLoop`. asyncio and its users keep them in sets, whose order must
not vary between replays. So they are hashed by numbers, not by their addresses."""

# ruff: noqa: SLF001, D102 - it implements asyncio's interface, and needs its private parts for that

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from threading import Thread
from typing import Any, Final

from paxos_ray.machines.classes.running_method import not_a_step

_IGNORED_CANCELLATIONS: Final = 100  # after so many, a further one is taken to be futile

_Gathering: Any = vars(asyncio.tasks)["_GatheringFuture"]


class RunTask(asyncio.Task[Any]):
    """A task that `is_left` was given up by a wait, such as `asyncio.wait`, or has a signal as
    its result. Since then, nothing has begun to wait for it, or has seen that it is done.

    One that `is_orphan` goes on although its `gather` has failed. Its `overtaker` is the name of
    the first step that the rest of the method has asked for since.

    One that does nothing but receive has the name of its `signal`. It `is_overlooked` if a wait
    for the first task has returned it among others, and the method has not looked at it since."""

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
        # Up to 4.16, anyio ties a thread to a task before it gives it any work.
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
        task: object = self
        while isinstance(task, RunTask):
            if task.is_orphan:
                return task
            task = task._parent
        return None

    def leave_until_seen(self) -> None:
        """The task is about to return a signal. A task group waits for that, but never looks at
        it."""
        self.is_left = not self._is_in_group

    def cancel(self, msg: Any = None) -> bool:
        loop: Any = self.get_loop()
        loop.note_error(sys.exception())
        if self.cancelling() >= _IGNORED_CANCELLATIONS:
            loop.note_futile_cancellation()
        return super().cancel(msg)

    def done(self) -> bool:
        is_done = asyncio.Task.done(self)  # quicker than `super`, and each entry needs it
        self.is_left &= not is_done
        self.is_overlooked = False
        return is_done

    def result(self) -> Any:
        self.is_left = self.is_overlooked = False
        return super().result()

    def has_returned(self, any_value: bool) -> bool:
        """Whether the task has a result: one other than None, unless `any_value`. It stays left."""
        if not super().done() or super().cancelled():
            return False
        return any_value or (super().exception() is None and super().result() is not None)


class TaskSet(set[Any]):
    """A set that `asyncio.wait` returns. A signal without a value is handled by asking such a set
    for its task, so that counts as a look at the task."""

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
    """Few futures are ever hashed, so each gets its number only then."""
    if future._number is None:
        numbers = getattr(future.get_loop(), "future_numbers", None)
        future._number = object.__hash__(future) if numbers is None else next(numbers)
    number: int = future._number
    return number


class Future(asyncio.Future[Any]):
    """A future of a run. It has the name of asyncio's class, since that can be part of the digest
    of a step."""

    _number: int | None = None
    __hash__ = _number_of


class _GatheringFuture(_Gathering):  # type: ignore[misc]
    """Stands for the result of `gather` in the module `asyncio.tasks`, and is the same outside of
    runs. It keeps its name, like `Future`."""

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
