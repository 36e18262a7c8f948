"""The value of `RunContext.draft`."""

from __future__ import annotations

from typing import Any

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.workflows.drafts import Replacement
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.durable.workflows.steps import Step


class Draft:
    """The output of some steps of a run: see `RunContext.draft`."""

    def __init__(self, group: ActorGroup, execution: Execution, steps: list[Step]) -> None:
        self._group = group
        self._execution = execution
        self._steps = steps
        self._number = execution.drafts.opened
        self._has_sent = False

    @property
    def has_output(self) -> bool:
        """Whether followers have output of the draft's steps that was not replaced."""
        return not self._has_sent and any(map(self._execution.drafts.has_own_output, self._steps))

    def replace(self, *values: Any) -> None:
        """Reset the output of the draft's steps, and emit these values in its place."""
        execution = self._execution
        execution.check_loop()
        for step in self._steps:
            if step.options.detached or not step.future.done():
                why = "is detached" if step.options.detached else "has not ended"
                raise InvalidArgument(
                    f"cannot replace the output of the step {step.target.name}, which {why}"
                )
        payloads = tuple(self._group.pack_arguments("emit", (value,)) for value in values)
        replacements = [
            Replacement(step.key, step.begun, payloads if step is self._steps[-1] else ())
            for step in self._steps
        ]
        for each in replacements or [Replacement(str(self._number), 0, payloads, True)]:
            # After another replacement, only the commit can tell whether this one is needed.
            if self._has_sent or execution.drafts.is_needed(each):
                execution.replace_output(each)
                self._has_sent = True
