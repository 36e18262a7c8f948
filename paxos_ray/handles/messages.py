"""The waiting and dead messages of a group of durable actors, or of an island's objects."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, runs_code, unqualified, without_key
from paxos_ray.machines.pickling.by_value import unpack
from paxos_ray.machines.standard.backlog import MAX_REVIVED, ListedLetter
from paxos_ray.machines.values.checks import Duration, integer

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
        count: int = self._read("backlog")["waiting"]
        return count

    def dead(
        self, most: int = 100, *, after: int = 0, timeout_s: Duration = TIMEOUT_S
    ) -> list[DeadMessage]:
        """The first `most` dead messages with ids above `after`, in the order of dying."""
        rows = self._read(
            "dead", integer("most", most, 1), integer("after", after, 0), timeout_s=timeout_s
        )
        dead = []
        for id, target, method, attempts, error, content in map(ListedLetter._make, rows):
            target, args, kwargs = self._describe(target, content)
            method = unqualified(method)
            dead.append(DeadMessage(id, target, method, args, kwargs, attempts, error))
        return dead

    def revive(self, id: int | None = None) -> int:
        """Let a dead message wait again, or all of them, behind those that wait now. Their attempts
        begin anew. Returns how many there were."""
        return self._for_dead("revive", id)

    def drop(self, id: int | None = None) -> int:
        """Delete a dead message, or all of them. Returns how many there were."""
        return self._for_dead("drop", id)

    def _for_dead(self, method: str, id: int | None) -> int:
        if id is not None:
            return int(self._write(method, integer("id", id, 0)))
        steps = self._read("backlog")["dead"] // MAX_REVIVED + 1  # revived ones may die again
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

    def _read(self, method: str, *arguments: Any, timeout_s: Duration = TIMEOUT_S) -> Any:
        limit_s = limit_of(timeout_s)
        feature_level.require(self._client, Feature.DURABLE_ACTORS, limit_s)
        query = self._object, f"{self._kind}.{method}", arguments
        return self._client.read(query, limit_s).result(limit_s)

    def _write(self, method: str, *arguments: Any) -> Any:
        feature_level.require(self._client, Feature.DURABLE_ACTORS)
        operation = self._object, f"{self._kind}.{method}", arguments
        return self._client.write(operation).result(TIMEOUT_S)
