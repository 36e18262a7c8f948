"""The object that `RunContext.draft` yields, which lets a method retract step output.

A step may stream output, such as a model's response, that the method later rejects. Followers have
read it by then, so it cannot be deleted. Instead, a *replacement* tells them to discard a step's
output and gives them other values in its place. `workflows.activation.reaction` applies it.
"""

from typing import Any

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.durable.context import ActorGroup
from paxos_ray.durable.workflows.activation.reaction import Replacement
from paxos_ray.durable.workflows.execution import Execution
from paxos_ray.durable.workflows.steps import Step


class Draft:
    """The retractable output of the steps in a `RunContext.draft` block."""

    def __init__(self, group: ActorGroup, execution: Execution, steps: list[Step]) -> None:
        self._group = group
        self._execution = execution
        self._steps = steps
        self._number = execution.drafts.opened  # identifies a draft that has no steps
        self._has_replaced = False

    @property
    def has_output(self) -> bool:
        """Whether followers have output from the draft's steps that has not been replaced."""
        return not self._has_replaced and any(
            map(self._execution.drafts.has_own_output, self._steps)
        )

    def replace(self, *values: Any) -> None:
        """Reset the output of the draft's steps and emit new values in its place.

        Args:
            *values: The values to emit.

        Raises:
            InvalidArgument: One of the steps is detached or has not finished.
            InvalidArguments: A value cannot be pickled.
            TooLarge: The values are too large.
        """
        execution = self._execution
        execution.check_loop()
        for step in self._steps:
            if step.options.detached or not step.future.done():
                why = "is detached" if step.options.detached else "has not ended"
                raise InvalidArgument(
                    f"cannot replace the output of the step {step.target.name}, which {why}"
                )
        payloads = tuple(self._group.pack_arguments("emit", (value,)) for value in values)
        for replacement in self._replacements(payloads):
            # What followers have seen is known only as of the last commit. Once this draft has sent
            # one replacement, it therefore sends all later ones, and the commit drops any that are
            # redundant.
            if self._has_replaced or execution.drafts.is_needed(replacement):
                execution.replace_output(replacement)
                self._has_replaced = True

    def _replacements(self, payloads: tuple[bytes, ...]) -> list[Replacement]:
        """Return one replacement per step, with the new values in the last one.

        If the draft has no steps, the values become the method's own output.
        """
        if not self._steps:
            return [Replacement(str(self._number), 0, payloads, is_for_method=True)]
        last = self._steps[-1]
        return [
            Replacement(step.key, step.begun, payloads if step is last else ())
            for step in self._steps
        ]
