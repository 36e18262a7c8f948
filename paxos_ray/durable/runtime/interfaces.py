"""What `Activations` needs from a `Runner`. The simulator has its own, whose states are numbers."""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from typing import Any, Protocol

from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext, ActorGroup
from paxos_ray.durable.host.slots import Actor, Outcome, Turn
from paxos_ray.durable.runtime.storing import Instance
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest

# ruff: noqa: D102 - the classes that each protocol names describe its methods


class WorkflowClass(Protocol):
    """See `ActorClass`."""

    @property
    def name(self) -> str: ...
    @property
    def version(self) -> str: ...
    @property
    def workflows(self) -> Container[str]: ...
    @property
    def functions(self) -> Mapping[str, Callable[..., Any]]: ...
    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]: ...
    def load_value(self, packed: bytes, version: int) -> Any: ...
    def load_error(self, packed: bytes, traceback: str) -> Exception | None: ...


class WorkflowStates(Protocol):
    """See `StateWriter`."""

    def new_collections(self) -> ActorCollections: ...
    def outcome(
        self,
        turn: Turn,
        instance: Instance,
        context: ActorContext,
        reply: bytes,
        before: list[ItemChanges] | None,
    ) -> Outcome: ...


class WorkflowRunner(ActorGroup, Protocol):
    """See `Runner`."""

    @property
    def code(self) -> WorkflowClass: ...
    @property
    def states(self) -> WorkflowStates: ...
    def run(self, turn: Turn) -> Outcome: ...
    def needs_migration(self, actor: Actor) -> bool: ...
    def load(self, turn: Turn, instance: Instance) -> object: ...
    def read_items(self, turn: Turn, request: PageRequest, /) -> ItemsPage: ...
    def report_unread(self, key: str, run_id: str, names: list[str], /) -> None: ...
    def report_mistake(self, key: str, run_id: str, text: str, /, *values: object) -> None: ...
    def pack_result(self, result: Any, limit: int, /) -> bytes: ...
