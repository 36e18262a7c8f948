"""What a command acts on: an island, a group, an actor or a run.

Each class declares the arguments and options that all such commands share. See
`registration.expanded`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, override

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands.actor_lookup import (
    ActorKey,
    Group,
    Key,
    KeyType,
    OfType,
    RunId,
    find_actors,
    key_json,
    parse_key,
    within,
)
from paxos_ray.cli.commands.values import value_json, value_text
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import TIMEOUT_S, Address, IslandName, Json, Timeout
from paxos_ray.cli.output.render import print_json, print_row, print_value, say

if TYPE_CHECKING:
    from paxos_ray import Actors, Island, Run


@dataclass(frozen=True, kw_only=True)
class IslandTarget:
    """An island, how to reach it, and how to print results."""

    name: IslandName
    address: Address = None
    timeout: Timeout = TIMEOUT_S
    as_json: Json = False

    @contextmanager
    def attached(self) -> Iterator[Island]:
        """Connect and yield the island."""
        with cluster.running(self.address):
            yield secret.attach(self.name)

    def call[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that takes no timeout, within `timeout`. Raises `CommandError`."""
        return within(self.timeout, partial(function, *args, **kwargs))

    def print_json(self, **fields: Any) -> None:
        """Print a JSON object with the target's names and these fields."""
        print_json({**self._names(), **fields})

    def print_result(self, plain: object, /, **fields: Any) -> None:
        """Print the fields as JSON, or else `plain`."""
        if self.as_json:
            self.print_json(**fields)
        else:
            print_row(plain)

    def print_value(self, value: object, /, **fields: Any) -> None:
        """Print what a method returned. Only the JSON form shows None."""
        if self.as_json:
            self.print_json(**fields, **value_json(value))
        elif value is not None:
            print_value(value_text(value))

    def report(self, message: str = "", /, **fields: Any) -> None:
        """Print the fields as JSON, or else any message for the user."""
        if self.as_json:
            self.print_json(**fields)
        elif message:
            say(message)

    def _names(self) -> dict[str, Any]:
        return {"island": self.name}


@dataclass(frozen=True, kw_only=True)
class GroupTarget(IslandTarget):
    """A group of durable actors."""

    group: Group

    @contextmanager
    def actors(self, key: ActorKey | None = None) -> Iterator[Actors[Any]]:
        """Connect and yield the group. Prints a hint if `key` seems to have the wrong type."""
        with cluster.running(self.address):
            yield find_actors(self.name, self.group, self.timeout, key)

    @override
    def _names(self) -> dict[str, Any]:
        return {**super()._names(), "group": self.group}


@dataclass(frozen=True, kw_only=True)
class ActorTarget(GroupTarget):
    """A durable actor."""

    actor: Key
    key_type: OfType = KeyType.TEXT

    @property
    def key(self) -> ActorKey:
        """The parsed key. Raises `BadParameter`."""
        return parse_key(self.actor, self.key_type)

    @contextmanager
    def method(self, name: str) -> Iterator[Any]:
        """Connect and yield one of the actor's public methods. Raises `CommandError`."""
        with self.actors(self.key) as actors:
            if name.startswith("_"):
                raise CommandError(f"{name!r} is not a public method", Exit.REFUSED)
            # Avoid `getattr`, because the handle has its own `call` method. Looking up an unknown
            # name asks the island for newer code.
            yield self.call(actors[self.key].__getattr__, name)

    @override
    def _names(self) -> dict[str, Any]:
        return {**super()._names(), **key_json(self.key)}


@dataclass(frozen=True, kw_only=True)
class RunTarget(ActorTarget):
    """A workflow run."""

    id: RunId

    @contextmanager
    def run(self) -> Iterator[Run[Any]]:
        """Connect and yield a handle to the run."""
        with self.actors(self.key) as actors:
            yield actors.run(self.key, self.id)

    @override
    def _names(self) -> dict[str, Any]:
        return {**super()._names(), "id": self.id}
