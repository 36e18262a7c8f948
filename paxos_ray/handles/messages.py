"""Access to the waiting and dead messages for a durable actor group or an island's objects."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.handles.identified import Comparable
from paxos_ray.machines.actors.calls import (
    ChangeMethod,
    Query,
    Store,
    StoreReader,
    change_of,
    level_of,
    query_of,
)
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.operations import (
    REGISTRY,
    Operation,
    qualified,
    runs_code,
    unqualified,
    without_key,
)
from paxos_ray.machines.standard.backlog import MAX_REVIVED, ListedLetter
from paxos_ray.machines.user_code.by_value import unpack
from paxos_ray.machines.values.checks import Duration, integer

TIMEOUT_S = DefaultLimit(120)
"""How long the methods in this module and in `Actors` wait for the island."""


@dataclass(frozen=True, slots=True)
class DeadMessage:
    """A dead letter: a message that failed on its last attempt.

    Attributes:
        id: The ID to pass to `revive` or `drop`.
        target: The recipient's actor key or object name.
        method: The name of the method that the message calls.
        args: The positional arguments, or None if the arguments cannot be unpickled in this
            process.
        kwargs: The keyword arguments.
        attempts: The number of attempts made.
        error: The error from the last attempt.
    """

    id: int
    target: Any
    method: str
    args: tuple[Any, ...] | None
    kwargs: dict[str, Any]
    attempts: int
    error: str


class Messages(Comparable):
    """The messages sent to an island's objects, available as `island.messages`.

    `Actors` provides the same methods for messages sent to durable actors.
    """

    _kind = "messages"

    def __init__(self, client: Client, name: str = REGISTRY) -> None:
        self._client, self._object = client, name

    def _referent(self) -> tuple[object, ...]:
        return self._kind, self._object

    def waiting(self) -> int:
        """Return the number of messages that are delayed or waiting for an attempt."""
        count: int = self._ask(Store.backlog)["waiting"]
        return count

    def dead(
        self, most: int = 100, *, after: int = 0, timeout_s: Duration = TIMEOUT_S
    ) -> list[DeadMessage]:
        """Return dead messages in the order in which they died.

        Args:
            most: Maximum number of messages to return. Defaults to 100.
            after: Return only messages whose ID is greater than this. Defaults to 0.
            timeout_s: Maximum time to wait, in seconds. Defaults to 120.
        """
        query = query_of(
            self._object, Store.dead, integer("most", most, 1), integer("after", after, 0)
        )
        rows = self._read(query, timeout_s)
        dead = []
        for id, target, method, attempts, error, content in map(parser_of(ListedLetter), rows):
            target, args, kwargs = self._describe(target, content)
            method = unqualified(method)
            dead.append(DeadMessage(id, target, method, args, kwargs, attempts, error))
        return dead

    def revive(self, id: int | None = None) -> int:
        """Requeue dead messages behind the waiting ones and reset their attempt counts.

        Args:
            id: The ID of the message to revive. By default, revives all dead messages.

        Returns:
            The number of messages revived.
        """
        return self._apply_to_dead(Store.revive, id)

    def drop(self, id: int | None = None) -> int:
        """Delete dead messages and return how many were deleted.

        Args:
            id: The ID of the message to delete. By default, deletes all dead messages.
        """
        return self._apply_to_dead(Store.drop, id)

    def _apply_to_dead(self, method: ChangeMethod[[int | None], int], id: int | None) -> int:
        if id is not None:
            return self._write(method, integer("id", id, 0))
        steps = self._ask(Store.backlog)["dead"] // MAX_REVIVED + 1  # revived ones may die again
        return sum(self._write(method, None) for _ in range(steps))

    def _describe(self, target: str, content: Any) -> tuple[Any, Any, dict[str, Any]]:
        """Return a dead message's target and arguments as the sender passed them."""
        _, _, arguments = operation = without_key(content)
        if runs_code(operation):
            return target, *self._unpack(arguments[0])
        return target, arguments, {}

    def _unpack(self, payload: bytes) -> tuple[Any, dict[str, Any]]:
        with suppress(Exception), home.set(self._client):  # a class may be missing here
            args, kwargs = unpack(payload)
            return args, kwargs
        return None, {}

    @property
    def _ask(self) -> StoreReader:
        return StoreReader(self._object, self._read)

    def _read[T](self, query: Query[T], timeout_s: Duration = TIMEOUT_S) -> T:
        limit_s = limit_of(timeout_s)
        answer: T = self._client.read(self._with_own_kind(query), limit_s).result(limit_s)
        return answer

    def _write[**P, T](self, method: ChangeMethod[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        change = change_of(self._object, method, *args, **kwargs)
        feature_level.require(self._client, level_of(change))
        result: T = self._client.write(self._with_own_kind(change)).result(TIMEOUT_S)
        return result

    def _with_own_kind(self, call: Operation) -> Operation:
        """Adapt an actor store operation to this store's kind, which has the same operations."""
        name, method, arguments = call
        return name, qualified(self._kind, unqualified(method)), arguments
