"""Finds steps that a workflow creates but never awaits.

A step's coroutine may be stored and awaited days later, so an unstarted coroutine is not
necessarily a mistake. It becomes one when the last reference is dropped or the method returns.
Even then it may be an unused alternative, so only a statement that discards its step fails the run.
"""

import weakref
from collections.abc import Callable
from inspect import CORO_CREATED, getcoroutinestate
from opcode import opmap
from types import CodeType, FrameType
from typing import Any, Final

AWAIT_ADVICE: Final = "Add `await`, or remove the statement"


class UnawaitedSteps:
    """Watches the step coroutines of one run.

    Args:
        warn: See `Workflow.warn`.
        is_strict: Whether a discarded step is a `mistake`, as opposed to causing a warning.
    """

    __slots__ = ("_is_strict", "_warn", "mistake", "new", "stored")

    def __init__(self, warn: Callable[[str], None], is_strict: bool) -> None:
        self._warn = warn
        self._is_strict = is_strict
        self.mistake = ""
        """Why the run must fail, if it must."""
        self.new: list[tuple[Any, CodeType, int]] = []
        """The coroutines created since the last check, each with the instruction that did so."""
        self.stored: list[Any] = []
        """The coroutines that were unstarted but still referenced when they were checked."""

    def add(self, coroutine: Any, step_name: str, caller: FrameType) -> None:
        """Watch a coroutine. The name assigned here also appears in Python's own warning."""
        coroutine.__qualname__ = f"{step_name} at {caller.f_code.co_filename}:{caller.f_lineno}"
        self.new.append((coroutine, caller.f_code, caller.f_lasti))

    def check_new(self) -> None:
        """Report the new steps that were dropped. Call this only while the run's loop is idle."""
        while self.new:
            coroutine, code, offset = self.new.pop()
            if coroutine.cr_suspended or coroutine.cr_frame is None:
                continue
            description = coroutine.__qualname__
            reference = weakref.ref(coroutine)
            del coroutine
            if (stored := reference()) is not None:
                self.stored.append(stored)
            elif self._is_strict and _discards_result(code, offset):
                self.mistake = (
                    f"the workflow never awaited the step {description}, so it did not run. "
                    f"{AWAIT_ADVICE}"
                )
            else:
                self._report(description)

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
        for coroutine in (*(coroutine for coroutine, _, _ in self.new), *self.stored):
            if getcoroutinestate(coroutine) == CORO_CREATED:
                coroutine.close()
        self.new = []
        self.stored = []

    def _report(self, description: str) -> None:
        # Warnings are rate limited by their format string, so each step needs its own.
        literal = description.replace("{", "{{").replace("}", "}}")
        self._warn(f"never awaited the step {literal}, so it did not run. Write `await step(...)`")


def _discards_result(code: CodeType, offset: int) -> bool:
    """Return whether the call at this offset is a whole statement."""
    following = code.co_code[offset + 2 :].lstrip(b"\0")  # skips the call's inline cache
    return following[0] == opmap["POP_TOP"]
