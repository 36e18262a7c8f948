"""What a command acts on: an island, a group, an actor or a run.

Each class declares the arguments and options that all such commands share. See
`registration.expanded`. The functions parse actor keys, and look up groups with a timeout.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from threading import TIMEOUT_MAX, Thread
from typing import TYPE_CHECKING, Annotated, Any, override
from uuid import UUID

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, secret
from paxos_ray.cli.commands.values import value_json, value_text
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    TIMEOUT_S,
    Address,
    ClusterAddress,
    IslandName,
    Json,
    Timeout,
    integer,
)
from paxos_ray.cli.output.render import print_json, print_row, print_value, say

if TYPE_CHECKING:
    from paxos_ray import Actors, Island, Run

ActorKey = str | int | UUID


class KeyType(StrEnum):
    """The supported actor key types."""

    TEXT = "text"
    INTEGER = "integer"
    UUID = "uuid"


Group = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the actor group.")]
Key = Annotated[
    str, typer.Argument(metavar="KEY", help="The actor key; a string unless --key-type is set.")
]
RunId = Annotated[str, typer.Argument(metavar="ID", help="The run ID.")]
OfType = Annotated[
    KeyType,
    typer.Option("--key-type", metavar="TYPE", help="The key type: text, integer or uuid."),
]

KEY_CLASSES = {KeyType.TEXT: str, KeyType.INTEGER: int, KeyType.UUID: UUID}


def parse_key(text: str, key_type: KeyType) -> ActorKey:
    """Parse a command-line key as the given type. Raises `BadParameter`."""
    if key_type is KeyType.INTEGER:
        return integer()(text)
    try:
        return UUID(text) if key_type is KeyType.UUID else text
    except ValueError:
        raise typer.BadParameter(f"{text!r} is not a UUID.") from None


def type_of(key: ActorKey) -> KeyType:
    """Return a key's type."""
    return next(name for name, cls in KEY_CLASSES.items() if type(key) is cls)


def key_json(key: ActorKey) -> dict[str, Any]:
    """Return the JSON fields that identify a key."""
    return {"key": str(key) if isinstance(key, UUID) else key, "key_type": type_of(key)}


def within[T](timeout: float, function: Callable[[], T]) -> T:
    """Enforce a timeout on a function that does not take one. Raises `CommandError`."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - re-raised in the caller
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    if not wait([future], min(timeout, TIMEOUT_MAX)).done:
        raise CommandError(f"the island did not respond within {timeout:g} s", Exit.TIMEOUT)
    return future.result()


def find_actors(name: str, group: str, timeout: float, key: ActorKey | None = None) -> Actors[Any]:
    """Look up an actor group, printing a hint if `key` seems to have the wrong type."""
    island = secret.attach(name)
    folders.announce_stop(name)
    try:
        actors = within(timeout, partial(island.actors, group))
    except paxos_ray.UnknownObject, paxos_ray.WrongKind:
        kinds = island.objects(timeout)
        groups = ", ".join(repr(each) for each in sorted(kinds) if kinds[each] == "actors")
        message = f"island {name!r} has no durable actors named {group!r}"
        raise CommandError(message + (groups and f"; available: {groups}"), Exit.REFUSED) from None
    if key is not None:
        within(timeout, partial(_suggest_key_type, actors, key))
    return actors


def _suggest_key_type(actors: Actors[Any], key: ActorKey) -> None:
    """Print a hint if a string key matches no actor but would as an integer or UUID."""
    for key_type in (KeyType.INTEGER, KeyType.UUID) if isinstance(key, str) else ():
        with suppress(typer.BadParameter, paxos_ray.InvalidArgument):
            if parse_key(str(key), key_type) in actors and key not in actors:
                say(
                    f"{key!r} was read as text. For the existing actor, pass --key-type {key_type}."
                )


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

    @property
    def is_stopped(self) -> bool:
        """Whether the island is embedded and no program is running it. Read it while attached."""
        return folders.lacks_program(self.name)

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
class ClusterTarget(IslandTarget):
    """An island that must be on Ray."""

    address: ClusterAddress = None

    def on_ray(self, command: str) -> AbstractContextManager[Island]:
        """Attach to an island on Ray. Raises `CommandError` for a directory or a gateway."""
        folders.require_cluster(self.address, command, self.name)
        return self.attached()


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
