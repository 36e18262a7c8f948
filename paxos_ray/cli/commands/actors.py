"""`paxos-ray actors` and `messages`: durable actors, and dead messages."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from enum import StrEnum
from functools import partial
from itertools import islice
from threading import Thread
from typing import TYPE_CHECKING, Annotated, Any, TypeVar
from uuid import UUID

import typer
from typer.core import TyperGroup
from typing_extensions import override

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import registration
from paxos_ray.cli.commands.data import (
    Arguments,
    Exact,
    IdempotencyKey,
    MethodName,
    parse_argument,
    print_result,
    result_of,
    value_json,
    value_text,
)
from paxos_ray.cli.exit_codes import CommandError, Exit, exit_codes
from paxos_ray.cli.options import Address, IslandName, Json, TakesNumbers, Timeout, integer, number
from paxos_ray.cli.output.advice import on_timeout, quoted_command
from paxos_ray.cli.output.render import (
    on_one_line,
    print_json,
    print_table,
    print_text,
    say,
    to_json,
)
from paxos_ray.cli.output.status_table import actors_json, actors_table
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import ActorInspection, Actors, DeadMessage, Messages, WaitingMessage

T = TypeVar("T")
ActorKey = str | int | UUID

_FRAMES = re.compile(r"\A.*^  File [^\n]*\n( [^\n]*\n)*", re.DOTALL | re.MULTILINE)
"""All of a traceback before its last exception."""


class _ListsByDefault(TyperGroup):
    """Reads `actors ISLAND` as `actors ls ISLAND`. With a second word, the first is a command."""

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if args and args[0] not in (*self.commands, *ctx.help_option_names):
            if len(args) == 1 or args[0].startswith("-") or args[1].startswith("-"):
                args = ["ls", *args]
        rest: list[str] = super().parse_args(ctx, args)
        return rest


app = registration.new_app(
    "actors", "Use durable actors. With only an island, list them.", exit_codes(), _ListsByDefault
)
messages = registration.new_app("messages", "List, revive and drop dead messages.", exit_codes())


class KeyType(StrEnum):
    """The types of keys."""

    TEXT = "text"
    INTEGER = "integer"
    UUID = "uuid"


Group = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the durable actors.")]
Key = Annotated[
    str, typer.Argument(metavar="KEY", help="The key of the actor: text, unless --key-type.")
]
OfType = Annotated[
    KeyType, typer.Option(metavar="TYPE", help="The type of the key: text, integer or uuid.")
]
OfGroup = Annotated[
    str | None,
    typer.Option(
        "--actors",
        metavar="GROUP",
        help="The messages to these durable actors. By default, those to objects.",
    ),
]
DeadId = Annotated[
    int | None, typer.Argument(metavar="[ID]", min=1, help="The id of the message; by default all.")
]
Lines = Annotated[bool, typer.Option("--json", help="Print one line of JSON for each.")]


# -- keys ------------------------------------------------------------------------------------


def _parse_key(text: str, key_type: KeyType) -> ActorKey:
    if key_type is KeyType.INTEGER:
        return integer()(text)
    try:
        return UUID(text) if key_type is KeyType.UUID else text
    except ValueError:
        raise typer.BadParameter(f"{text!r} is not a UUID.") from None


def _type_of(key: ActorKey) -> KeyType:
    return {str: KeyType.TEXT, int: KeyType.INTEGER, UUID: KeyType.UUID}[type(key)]


def _key_json(key: ActorKey) -> dict[str, Any]:
    return {"key": str(key) if isinstance(key, UUID) else key, "key_type": _type_of(key)}


def _point_out_other_type(actors: Actors[Any], key: ActorKey) -> None:
    """Say so if the key is a text that names no actor, but would as an integer or a UUID."""
    for key_type in (KeyType.INTEGER, KeyType.UUID) if isinstance(key, str) else ():
        with suppress(typer.BadParameter, paxos_ray.InvalidArgument):
            if _parse_key(str(key), key_type) in actors and key not in actors:
                say(f"{key!r} is text here. For the actor that exists, pass --key-type {key_type}.")


# -- waiting ---------------------------------------------------------------------------------


def _within(timeout: float, function: Callable[[], T]) -> T:
    """The result of a function that has no time limit as an argument. Raises `CommandError`."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    if not wait([future], timeout).done:
        raise CommandError(f"the island has not answered within {timeout:g} s", Exit.TIMEOUT)
    return future.result()


def _find(name: str, group: str, timeout: float, key: ActorKey | None = None) -> Actors[Any]:
    """The durable actors called `group`, for a command about `key`."""
    island = secret.attach(name)
    try:
        actors = _within(timeout, partial(island.actors, group))
    except (paxos_ray.UnknownObject, paxos_ray.WrongKind):
        kinds = island.objects(timeout)
        groups = ", ".join(repr(each) for each in sorted(kinds) if kinds[each] == "actors")
        message = f"island {name!r} has no durable actors named {group!r}"
        raise CommandError(message + (groups and f", but {groups}"), Exit.REFUSED) from None
    if key is not None:
        _within(timeout, partial(_point_out_other_type, actors, key))
    return actors


# -- actors ----------------------------------------------------------------------------------


def ls(
    name: IslandName, address: Address = None, timeout: Timeout = 30.0, as_json: Json = False
) -> None:
    """List the groups of durable actors, with their hosts and messages."""
    with cluster.running(address):
        groups = secret.attach(name).status(timeout_s=timeout).actors
    if as_json:
        print_json({"island": name, "actors": [actors_json(group) for group in groups]})
    elif groups:
        print_table(f"{name}: durable actors", actors_table(groups))
    else:
        say(f"Island {name!r} has no durable actors.")


def keys(
    name: IslandName,
    group: Group,
    prefix: Annotated[
        str | None, typer.Argument(metavar="PREFIX", help="Only text keys that begin with this.")
    ] = None,
    after: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="Begin after this key: text, unless --key-type."),
    ] = None,
    key_type: OfType = KeyType.TEXT,
    count: Annotated[int | None, number("Print at most this many keys.")] = None,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Lines = False,
) -> None:
    """List the keys of the actors that exist.

    Integers come first, then texts, then UUIDs. A key that is not text has its type after it.
    """

    def scan(actors: Actors[Any], last: ActorKey | None) -> Iterator[ActorKey]:
        while page := _within(timeout, partial(actors.keys, prefix or None, after=last)):
            yield from page
            last = page[-1]

    start = None if after is None else _parse_key(after, key_type)
    with until_pipe_closes(), cluster.running(address):
        for key in islice(scan(_find(name, group, timeout), start), count):
            line = on_one_line(key) if isinstance(key, str) else f"{key}\t{_type_of(key)}"
            print_text(to_json(_key_json(key)) if as_json else line)


def inspect(
    name: IslandName,
    group: Group,
    actor: Key,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Show the stored attributes of an actor, its timers and its waiting messages.

    This does not create the actor, runs none of its code, and needs no host.
    """
    key = _parse_key(actor, key_type)
    with cluster.running(address):
        found = _within(timeout, partial(_find(name, group, timeout, key).inspect, key))
    if found is None:
        raise CommandError(f"{group!r} has no actor with the key {key!r}", Exit.REFUSED)
    if as_json:
        print_json({"island": name, "group": group, **_inspection_json(found)})
        return
    size = "not created yet" if found.attributes is None else f"{found.state_bytes:,} bytes"
    host = "without a host" if found.host is None else f"on host {found.host}"
    print_text(f"{group}[{key!r}]: {found.class_name}, {size}, {host}")
    for line in _inspection_lines(found):
        print_text(f"  {on_one_line(line)}")


def _inspection_lines(found: ActorInspection) -> Iterator[str]:
    for attribute, value in (found.attributes or {}).items():
        yield f"{attribute} = {value!r}"
    for timer in found.timers:
        name = "" if timer.name is None else f" {timer.name!r}"
        due = "" if timer.due is None else f" at {timer.due:%Y-%m-%d %H:%M:%S} UTC"
        every = "" if timer.every is None else f", every {timer.every}"
        yield f"timer{name}: {timer.method}{due}{every}"
    for message in found.messages:
        failed = f", failed attempts: {message.attempts}" if message.attempts else ""
        yield f"message: {_call_text(message)}{failed}"


def _inspection_json(found: ActorInspection) -> dict[str, Any]:
    attributes = found.attributes
    return {
        **_key_json(found.key),
        "class_name": found.class_name,
        "attributes": attributes and {str(name): value_json(v) for name, v in attributes.items()},
        "state_bytes": found.state_bytes,
        "host": found.host,
        "timers": [
            {
                "name": timer.name,
                "method": timer.method,
                "due": timer.due and timer.due.isoformat(),
                "every_s": timer.every and timer.every.total_seconds(),
            }
            for timer in found.timers
        ],
        "messages": [_call_json(message) for message in found.messages],
    }


def call(
    name: IslandName,
    group: Group,
    actor: Key,
    method: MethodName,
    arguments: Arguments = None,
    key_type: OfType = KeyType.TEXT,
    exact: Exact = False,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Call a method of an actor, and print the result.

    The first call creates the actor. --exact applies to the arguments, and not to the key.
    """
    key = _parse_key(actor, key_type)
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    with cluster.running(address):
        bound = _method(_find(name, group, timeout, key), key, method)
        response = bound.options(idempotency_key=idempotency_key).remote(*values)
        got_text = bool(values) and not exact
        value = result_of(response, f"{group}[{key!r}].{method}", timeout, got_text)
    if as_json:
        fields = {"island": name, "group": group, **_key_json(key), "method": method}
        print_json({**fields, **value_json(value)})
    elif value is not None:
        print_text(value_text(value))


def send(
    name: IslandName,
    group: Group,
    actor: Key,
    method: MethodName,
    arguments: Arguments = None,
    delay: Annotated[
        float | None,
        typer.Option(min=0.001, metavar="SECONDS", help="Deliver the message after this time."),
    ] = None,
    key_type: OfType = KeyType.TEXT,
    exact: Exact = False,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a message to an actor.

    The command ends when the message is in the log, and does not wait for the method. --exact
    applies to the arguments, and not to the key.
    """
    key = _parse_key(actor, key_type)
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    delay_ms = None if delay is None else round(1000 * delay)
    with cluster.running(address):
        bound = _method(_find(name, group, timeout, key), key, method)
        bound = bound.options(idempotency_key=idempotency_key, delay_ms=delay_ms)
        bound.send.remote(*values).result(timeout)
    if as_json:
        print_json({"island": name, "group": group, **_key_json(key), "method": method})


def _method(actors: Actors[Any], key: ActorKey, method: str) -> Any:
    if method.startswith("_"):
        raise CommandError(f"{method!r} is not a public method", Exit.REFUSED)
    return actors[key].__getattr__(method)  # the handle has a method `call` of its own


def delete(
    name: IslandName,
    group: Group,
    actor: Key,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Delete an actor and its timers. Print 1 if it existed, else 0.

    None of its code runs. A later call or message creates a new one.
    """
    key = _parse_key(actor, key_type)
    with cluster.running(address):
        actors = _find(name, group, timeout, key)
        deleted = int(_within(timeout, lambda: key in actors))
        actors.delete(key, timeout_s=timeout)
    print_result(as_json, deleted, island=name, group=group, **_key_json(key), deleted=deleted)


def scale(
    name: IslandName,
    group: Group,
    hosts: Annotated[
        int, typer.Argument(metavar="HOSTS", parser=integer(1), help="The number of hosts.")
    ],
    address: Address = None,
    timeout: Timeout = 120.0,
    as_json: Json = False,
) -> None:
    """Set the number of hosts, and wait until they serve.

    No call is lost meanwhile.
    """
    shows = quoted_command("actors", name, address=address)
    with cluster.running(address):
        actors = _find(name, group, timeout)
        with on_timeout(lambda: f"Scaling continues: {shows} shows its progress."):
            actors.scale(hosts, timeout_s=timeout)
        status = _within(timeout, actors.status)
    if as_json:
        print_json({"island": name, **actors_json(status)})
    else:
        print_table(f"{name}: durable actors", actors_table([status]))


# -- dead messages ---------------------------------------------------------------------------


def _messages(name: str, group: str | None, timeout: float) -> Messages:
    return secret.attach(name).messages if group is None else _find(name, group, timeout)


def _call_text(message: DeadMessage | WaitingMessage) -> str:
    if message.args is None:
        return f"{message.method}(…)"
    named = (f"{name}={value!r}" for name, value in message.kwargs.items())
    return f"{message.method}({', '.join([*map(repr, message.args), *named])})"


def _call_json(message: DeadMessage | WaitingMessage) -> dict[str, Any]:
    return {
        "method": message.method,
        "args": None if message.args is None else list(map(value_json, message.args)),
        "kwargs": {name: value_json(value) for name, value in message.kwargs.items()},
        "attempts": message.attempts,
    }


def dead(
    name: IslandName,
    group: OfGroup = None,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Lines = False,
) -> None:
    """List the dead messages, whose last attempt has failed.

    Each line has the id, the number of attempts, the call, and the error. --json also has its
    traceback.
    """
    last = 0
    with until_pipe_closes(), cluster.running(address):
        found = _messages(name, group, timeout)
        while page := _within(timeout, partial(found.dead, after=last)):
            for message in page:
                print_text(_dead_line(message, group, as_json))
            last = page[-1].id
    if not last and group is None and not as_json:
        say("No message to an object is dead. For those to durable actors, pass --actors.")


def _dead_line(message: DeadMessage, group: str | None, as_json: bool) -> str:
    id, target, error = message.id, message.target, message.error
    if as_json:
        receiver = {"object": target} if group is None else _key_json(target)
        return to_json({"id": id, **receiver, **_call_json(message), "error": error})
    call = f"{target if group is None else f'{group}[{target!r}]'}.{_call_text(message)}"
    exception = _FRAMES.sub("", error).strip()
    return f"{id}\t{message.attempts}\t{on_one_line(call)}\t{on_one_line(exception)}"


def revive(
    name: IslandName,
    id: DeadId = None,
    group: OfGroup = None,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Deliver a dead message again, or all of them, and print how many there were."""
    with cluster.running(address):
        count = _within(timeout, partial(_messages(name, group, timeout).revive, id))
    print_result(as_json, count, island=name, group=group, revived=count)


def drop(
    name: IslandName,
    id: DeadId = None,
    group: OfGroup = None,
    address: Address = None,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Delete a dead message, or all of them, and print how many there were."""
    with cluster.running(address):
        count = _within(timeout, partial(_messages(name, group, timeout).drop, id))
    print_result(as_json, count, island=name, group=group, dropped=count)


registration.add(app, ls)
registration.add(app, keys)
for _command in (inspect, call, send, delete):
    registration.add(app, _command, cls=TakesNumbers)
registration.add(app, scale, cls=TakesNumbers)
registration.add(messages, dead)
registration.add(messages, revive)
registration.add(messages, drop)
