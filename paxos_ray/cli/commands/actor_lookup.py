"""Looks up durable actor groups with a timeout and parses actor keys."""

from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from enum import StrEnum
from functools import partial
from threading import TIMEOUT_MAX, Thread
from typing import TYPE_CHECKING, Annotated, Any
from uuid import UUID

import typer

import paxos_ray
from paxos_ray.cli import secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import integer
from paxos_ray.cli.output.render import say

if TYPE_CHECKING:
    from paxos_ray import Actors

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
    return {str: KeyType.TEXT, int: KeyType.INTEGER, UUID: KeyType.UUID}[type(key)]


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
