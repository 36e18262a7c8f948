"""The base of the contexts of a workflow and of its steps."""

from __future__ import annotations

from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.holders import holder_of_run


class ContextOfRun(ActorContext):
    """The base of the contexts of a workflow's method and of its steps. Either can start other
    runs. The calling run is then their *parent*, and also their *holder*, for which the store
    retains them as long as it may ask for their results."""

    __slots__ = ("_is_holder", "run_id")

    _is_holder: bool
    """False for a run with a journal of version 1, for which nothing is retained."""
    run_id: str

    @property
    def _cause_id(self) -> str:
        # A run that a timer has started has the id of the timer's message.
        return self.run_id

    def _warn_of_own_start(self, island: str, actor: ActorName, id: str, text: str) -> None:
        if id == self.run_id and self._is_of(island, actor):
            self._group.warn(text)

    def _holder_on(self, island: str) -> str:
        if not self._is_holder or island != self._group.island.name:
            return ""
        return holder_of_run(self._group.id, self._invocation.actor_key, self.run_id)

    def _parent_on(self, island: str) -> Parent | None:
        if island != self._group.island.name:
            return None
        return Parent(self._group.name, self._invocation.actor_key, self.run_id, self._is_cleanup)

    @property
    def _is_cleanup(self) -> bool:
        """Whether the code cleans up after a cancellation, or undoes a step. The store records that
        for the runs that it starts: see `Parent`."""
        raise NotImplementedError
