"""The base of the contexts of a workflow and of its steps."""

from __future__ import annotations

from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.holders import holder_of_run


class ContextOfRun(ActorContext):
    """What the contexts of a method and of its steps have in common."""

    __slots__ = ("_holds", "run_id")

    _holds: bool  # a run whose journal has version 1 does not
    run_id: str

    @property
    def _cause_id(self) -> str:
        return self.run_id

    def _warn_of_own_start(self, island: str, actor: ActorName, id: str, text: str) -> None:
        """See `CallingContext._warn_of_own_start`."""
        if id == self.run_id and self._is_of(island, actor):
            self._group.warn(text)

    def _holder_on(self, island: str) -> str:
        """See `CallingContext._holder_on`."""
        if not self._holds or island != self._group.island.name:
            return ""
        return holder_of_run(self._group.id, self._invocation.actor_key, self.run_id)

    def _parent_on(self, island: str) -> Parent | None:
        """See `CallingContext._parent_on`."""
        if island != self._group.island.name:
            return None
        return Parent(self._group.name, self._invocation.actor_key, self.run_id, self._is_cleanup)

    @property
    def _is_cleanup(self) -> bool:
        """See `Parent`."""
        raise NotImplementedError
