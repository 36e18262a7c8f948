"""The base class for workflow and step contexts."""

from paxos_ray.client.home import IslandId
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.workflows.journal import Version
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.retention_rows import holder_of_run


class ContextOfRun(ActorContext):
    """The base class for workflow and step contexts.

    Both workflows and steps can start other runs. The calling run is then their *parent* and also
    their *holder*: the store retains them for as long as it may ask for their results.
    """

    __slots__ = ("_is_holder", "run_id")

    _is_holder: bool
    """False for a run with a version 1 journal, for which nothing is retained."""
    run_id: str

    @property
    def _cause_id(self) -> str:
        # A run started by a timer has the ID of the timer's message.
        return self.run_id

    @property
    def _version(self) -> int:
        """The version of the run's journal."""
        raise NotImplementedError

    @property
    def _keeps_stored_values(self) -> bool:
        return self._version < Version.FAITHFUL_PICKLES

    def _warn_of_own_start(self, island: IslandId, actor: ActorName, id: str, text: str) -> None:
        if id == self.run_id and self._is_of(island, actor):
            self._group.warn(text)

    def _holder_on(self, island: IslandId) -> str:
        if not self._is_holder or not self._group.is_own[island]:
            return ""
        return holder_of_run(self._group.id, self._invocation.actor_key, self.run_id)

    def _parent_on(self, island: IslandId) -> Parent | None:
        if not self._group.is_own[island]:
            return None
        return Parent(self._group.name, self._invocation.actor_key, self.run_id, self._is_cleanup)

    @property
    def _is_cleanup(self) -> bool:
        """Whether the code is cleaning up after a cancellation or undoing a step.

        The store records this for the runs that the code starts. See `Parent`.
        """
        raise NotImplementedError
