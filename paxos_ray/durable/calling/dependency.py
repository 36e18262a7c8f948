"""The rules that apply when a run's code depends on other work.

A step can call an actor, wait for a run, ask a run, or read a run's status. All of these paths go
through `Dependency`, so that none can skip a rule:

- "undo waits": Work that the step stops waiting for continues, so the run's undo must wait for it.
- "delivered errors": Before a parent learns of a child's failure, the store must know, because a
  handler could otherwise retry the child while the parent does the work in another way.
- "retried children": A step that runs again retries the child that made it fail.
- "refused requests": A step that runs again repeats the request whose refusal made it fail.

Starts, signals and `follow` wait for no outcome, so they are not dependencies.
`tests/durable/workflows/test_dependency_rules.py` crosses every path with every rule.
"""

from typing import Any

from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.client.steps import is_in_step, origin_of_task
from paxos_ray.durable.calling.context_base import CallingStep, FailedRuns, calling_step
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.machines.actors.calls import Ask, Store, change_of, query_of
from paxos_ray.machines.actors.schema.family_rows import FamilyPage, Parent
from paxos_ray.machines.actors.schema.rows import parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.schema.step_rows import Callee


class Dependency:
    """The dependency of a run's code on one `callee` on an `island`.

    Args:
        step: The calling step. None in a step's Ray task, in a thread without the step's context,
            and for an undo that has not started.
        owner: The run that counts as the caller if there is no `step`.
    """

    __slots__ = ("_island", "_owner", "_step", "_task", "callee")

    def __init__(
        self,
        island: IslandId,
        callee: Callee,
        step: CallingStep | None,
        owner: Parent | None = None,
    ) -> None:
        self.callee = callee
        self._island = island
        self._step = step
        self._owner = owner
        self._task = origin_of_task()

    @classmethod
    def of_caller(cls, island: IslandId, callee: Callee, owner: Parent | None) -> Dependency | None:
        """Return the calling code's dependency, or None if that code is not part of a run."""
        if owner is None and not is_in_step():
            return None
        return cls(island, callee, calling_step(), owner)

    @property
    def run(self) -> RunName:
        """The run that does the work."""
        return RunName(*self.callee.run)

    # -- undo waits -----------------------------------------------------------------------------

    def begin(self, call: Response[Any] | None = None) -> None:
        """Record that the step waits for the callee until `end`, or until `call` completes."""
        if self._step is not None:
            self._step._note_callee(self._island, self.callee, call)

    def end(self) -> None:
        """Record that the callee has finished its work."""
        if self._step is not None:
            self._step._note_ended(self._island, self.callee)

    # -- failed runs ----------------------------------------------------------------------------

    async def take_failure(self, send: Ask) -> bool:
        """Tell the store that the caller's wait is about to end with the run's failure.

        Returns whether the store retried the run instead. A handler may also have retried it in the
        meantime, so read the run again afterward.

        A step that receives a run's error becomes responsible for it. A run that serves requests
        may have many callers, so a request makes only the parent responsible.
        """
        group, key, id = run = self.run
        is_request = bool(self.callee.request_key)
        if is_request:
            await self.take_failure_if_parent(send)
        children = self._failed_children()
        if children is None:
            if not is_request:
                await send(change_of(group, Store.take_error, key, id, None))
            return False
        is_child = await send(query_of(group, Store.is_failed_child, children.parent, key, id))
        children.note_kinship(run, is_child)
        if is_request and not is_child:
            return False
        return await send(change_of(group, Store.retry_child, children.parent, key, id))

    async def take_failure_if_parent(self, send: Ask) -> None:
        """Make the caller responsible for the run's failure if it is the parent.

        Changes nothing unless the run has failed.
        """
        group, key, id = self.run
        caller = None if self._step is None else self._step._parent_on(self._island)
        caller = caller or self._owner or await self._parent_with_task(send)
        if caller is not None:
            await send(change_of(group, Store.take_error, key, id, plain_row(caller)))

    def note_error(self, response: Response[Any]) -> None:
        """Record that the step receives the run's failure as the error of `response`."""
        if (children := self._failed_children()) is not None:
            children.note(self.run, response)

    def note_refusal(self, error: Exception) -> None:
        """Record that the step receives the error that the run passed to `RunRequest.fail`."""
        if self._step is not None:
            self._step._note_refusal(self.callee.request_key, error)

    def _failed_children(self) -> FailedRuns | None:
        return None if self._step is None else self._step._failed_children_on(self._island)

    async def _parent_with_task(self, send: Ask) -> Parent | None:
        """Return the run's parent if the caller is a Ray task of a step on the parent's actor."""
        if self._task is None:
            return None
        group, key, id = self.run
        family = parser_of(FamilyPage)(await send(query_of(group, Store.family, key, id, 1)))
        if family.parent is None:
            return None
        parent_group, fields = family.parent
        parent = parser_of(RunRecord)(fields)
        if (parent_group, parent.key) != self._task.actor:
            return None
        return Parent(parent_group, parent.key, parent.id, is_cleanup=False)
