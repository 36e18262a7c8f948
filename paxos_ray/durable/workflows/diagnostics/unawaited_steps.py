"""Finds steps that a workflow creates but never awaits.

A step's coroutine may be stored and awaited days later, so an unstarted coroutine is not
necessarily a mistake. It becomes one when the last reference is dropped or the method returns.
"""

import weakref
from collections.abc import Callable
from inspect import CORO_CREATED, getcoroutinestate
from types import FrameType
from typing import Any


class UnawaitedSteps:
    """Watches the step coroutines of one run. `warn` is `Workflow.warn`."""

    __slots__ = ("_warn", "new", "stored")

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self.new: list[Any] = []
        """The coroutines created since the last check."""
        self.stored: list[Any] = []
        """The coroutines that were unstarted but still referenced when they were checked."""

    def add(self, coroutine: Any, step_name: str, caller: FrameType) -> None:
        """Watch a coroutine. The name assigned here also appears in Python's own warning."""
        coroutine.__qualname__ = f"{step_name} at {caller.f_code.co_filename}:{caller.f_lineno}"
        self.new.append(coroutine)

    def check_new(self) -> None:
        """Warn about new steps that were dropped. Call this only while the run's loop is idle."""
        while self.new:
            coroutine = self.new.pop()
            if coroutine.cr_suspended or coroutine.cr_frame is None:
                continue
            description = coroutine.__qualname__
            reference = weakref.ref(coroutine)
            del coroutine
            if (stored := reference()) is None:
                self._report(description)
            else:
                self.stored.append(stored)

    def check_stored(self) -> None:
        """Warn about the remaining unstarted steps, after the method has returned."""
        for coroutine in self.stored:
            if getcoroutinestate(coroutine) == CORO_CREATED:
                self._report(coroutine.__qualname__)

    def clear(self) -> None:
        """Release the coroutines, which refer back to their run.

        An evicted run may still await them after its next replay, so Python must not warn about
        them.
        """
        for coroutine in (*self.new, *self.stored):
            if getcoroutinestate(coroutine) == CORO_CREATED:
                coroutine.close()
        self.new = []
        self.stored = []

    def _report(self, description: str) -> None:
        # Warnings are rate limited by their format string, so each step needs its own.
        literal = description.replace("{", "{{").replace("}", "}}")
        self._warn(f"never awaited the step {literal}, so it did not run. Write `await step(...)`")
