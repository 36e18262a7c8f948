"""The stored state of a durable actor, and messages, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from paxos_ray.cli.commands.actor_lookup import key_json
from paxos_ray.cli.commands.data import value_json

if TYPE_CHECKING:
    from paxos_ray import ActorInspection, DeadMessage, WaitingMessage


def inspection_lines(group: str, found: ActorInspection) -> Iterator[str]:
    """A line that names the actor, and an indented one for each attribute, timer and message."""
    size = "not created yet" if found.attributes is None else f"{found.state_bytes:,} bytes"
    host = "without a host" if found.host is None else f"on host {found.host}"
    yield f"{group}[{found.key!r}]: {found.class_name}, {size}, {host}"
    for attribute, value in (found.attributes or {}).items():
        yield f"  {attribute} = {value!r}"
    for timer in found.timers:
        name = "" if timer.name is None else f" {timer.name!r}"
        due = "" if timer.due is None else f" at {timer.due:%Y-%m-%d %H:%M:%S} UTC"
        every = "" if timer.every is None else f", every {timer.every}"
        yield f"  timer{name}: {timer.method}{due}{every}"
    for message in found.messages:
        failed = f", failed attempts: {message.attempts}" if message.attempts else ""
        yield f"  message: {message_text(message)}{failed}"


def inspection_json(found: ActorInspection) -> dict[str, Any]:
    """The actor as a JSON object."""
    attributes = found.attributes
    return {
        **key_json(found.key),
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
        "messages": [message_json(message) for message in found.messages],
    }


def message_text(message: DeadMessage | WaitingMessage) -> str:
    """The message as a call in Python."""
    if message.args is None:
        return f"{message.method}(…)"
    named = (f"{name}={value!r}" for name, value in message.kwargs.items())
    return f"{message.method}({', '.join([*map(repr, message.args), *named])})"


def message_json(message: DeadMessage | WaitingMessage) -> dict[str, Any]:
    """The call of a message, and its attempts, as a JSON object."""
    return {
        "method": message.method,
        "args": None if message.args is None else list(map(value_json, message.args)),
        "kwargs": {name: value_json(value) for name, value in message.kwargs.items()},
        "attempts": message.attempts,
    }
