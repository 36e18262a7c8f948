"""The waiting and dead messages of a group of durable actors, or of an island's objects."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.machines.actors.calls import (
    ChangeMethod,
    Query,
    Store,
    StoreReader,
    change_of,
    level_of,
    query_of,
)
from paxos_ray.machines.operations import (
    REGISTRY,
    Operation,
    qualified,
    runs_code,
    unqualified,
    without_key,
)
from paxos_ray.machines.pickling.by_value import unpack
from paxos_ray.machines.standard.backlog import MAX_REVIVED, ListedLetter
from paxos_ray.machines.values.checks import Duration, integer

P = ParamSpec("P")
T = TypeVar("T")

TIMEOUT_S = DefaultLimit(120)
"""How long the methods of this module, and of `Actors`, wait for the island."""


@dataclass(frozen=True, slots=True)
class DeadMessage:
    """A message whose last attempt has failed with `error`. `target` is the key of its actor, or
    the name of its object. `args` is None if the arguments cannot be unpickled here."""

    id: int
    target: Any
    method: str
    args: tuple[Any, ...] | None
    kwargs: dict[str, Any]
    attempts: int
    error: str


class Messages:
    """The messages to the objects of an island: `island.messages`. `Actors` has the same methods
    for those to durable actors."""

    _kind = "messages"

    def __init__(self, client: Client, name: str = REGISTRY) -> None:
        self._client, self._object = client, name

    def waiting(self) -> int:
        """The number of messages that are delayed, or wait for an attempt."""
        count: int = self._ask(Store.backlog)["waiting"]
        return count

    def dead(
        self, most: int = 100, *, after: int = 0, timeout_s: Duration = TIMEOUT_S
    ) -> list[DeadMessage]:
        """The first `most` dead messages with ids above `after`, in the order of dying."""
        query = query_of(
            self._object, Store.dead, integer("most", most, 1), integer("after", after, 0)
        )
        rows = self._read(query, timeout_s)
        dead = []
        for id, target, method, attempts, error, content in map(ListedLetter._make, rows):
            target, args, kwargs = self._describe(target, content)
            method = unqualified(method)
            dead.append(DeadMessage(id, target, method, args, kwargs, attempts, error))
        return dead

    def revive(self, id: int | None = None) -> int:
        """Let a dead message wait again, or all of them, behind those that wait now. Their attempts
        begin anew. Returns how many there were."""
        return self._for_dead(Store.revive, id)

    def drop(self, id: int | None = None) -> int:
        """Delete a dead message, or all of them. Returns how many there were."""
        return self._for_dead(Store.drop, id)

    def _for_dead(self, method: ChangeMethod[[int | None], int], id: int | None) -> int:
        if id is not None:
            return self._write(method, integer("id", id, 0))
        steps = self._ask(Store.backlog)["dead"] // MAX_REVIVED + 1  # revived ones may die again
        return sum(self._write(method, None) for _ in range(steps))

    def _describe(self, target: str, content: Any) -> tuple[Any, Any, dict[str, Any]]:
        """The target and the arguments of a dead message, as its sender gave them."""
        _, _, arguments = operation = without_key(content)
        if runs_code(operation):
            return target, *self._unpack(arguments[0])
        return target, arguments, {}

    def _unpack(self, payload: bytes) -> tuple[Any, dict[str, Any]]:
        with suppress(Exception), AtHome(self._client):  # a class may be missing here
            args, kwargs = unpack(payload)
            return args, kwargs
        return None, {}

    @property
    def _ask(self) -> StoreReader:
        return StoreReader(self._object, self._read)

    def _read(self, query: Query[T], timeout_s: Duration = TIMEOUT_S) -> T:
        limit_s = limit_of(timeout_s)
        answer: T = self._client.read(self._with_own_kind(query), limit_s).result(limit_s)
        return answer

    def _write(self, method: ChangeMethod[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        change = change_of(self._object, method, *args, **kwargs)
        feature_level.require(self._client, level_of(change))
        result: T = self._client.write(self._with_own_kind(change)).result(TIMEOUT_S)
        return result

    def _with_own_kind(self, call: Operation) -> Operation:
        """The messages to objects have the same operations as those in a store of actors."""
        name, method, arguments = call
        return name, qualified(self._kind, unqualified(method)), arguments
