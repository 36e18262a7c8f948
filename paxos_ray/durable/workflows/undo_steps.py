"""The undos of a run in memory that wait for earlier steps: a part of `Execution`.

This is one half of the rule "undo waits". `StoppedAttempts` has the other.
"""

from __future__ import annotations

from itertools import takewhile

from paxos_ray.durable.workflows.steps import Step


class UndoSteps:
    """`open_steps` are those that the method waits for, by key, in the order of its calls."""

    def __init__(self, open_steps: dict[str, Step]) -> None:
        self._open_steps = open_steps
        self.waiting: dict[str, Step] = {}
        """By key."""

    def add(self, undo: Step) -> None:
        """The method has just asked for an undo."""
        self.waiting[undo.key] = undo
        for step in reversed(self._open_steps.values()):
            if step.is_before_undo:  # and so are all before it
                break
            step.is_before_undo = True

    def take_ready(self) -> list[Step]:
        """Remove and return those that need not wait any more."""
        first = takewhile(lambda step: step.options.undo, self._open_steps.values())
        return [self.waiting.pop(step.key) for step in first if step.key in self.waiting]

    def describe(self) -> str:
        """The end of a text about the other steps."""
        first = next(iter(self.waiting.values()), None)
        return "" if first is None else f", before the undo {first.target.name}"
