"""Links to durable actors and their runs, and the form of their keys in a URL."""

from __future__ import annotations

from uuid import UUID

from paxos_ray.cli.ui.sheets import Cell, link
from paxos_ray.cli.ui.texts import key_text

ActorKey = str | int | UUID

_KEY_TYPES = {"text": str, "integer": int, "uuid": UUID}
TYPE_NAMES = {kind: name for name, kind in _KEY_TYPES.items()}


def actor_link(group: str, key: ActorKey) -> Cell:
    """A cell that leads to the sheet of an actor."""
    return link(key_text(key), object=group, key=key_parameter(key))


def run_link(group: str, key: ActorKey, id: str) -> Cell:
    """A cell that leads to the sheet of a run."""
    return link(id, object=group, key=key_parameter(key), run=id)


def key_parameter(key: ActorKey) -> str:
    """The key with its type, such as `integer:7`."""
    return f"{TYPE_NAMES[type(key)]}:{key}"


def parse_key(parameter: str) -> ActorKey:
    """The inverse of `key_parameter`. Raises `ValueError`."""
    name, _, text = parameter.partition(":")
    if name not in _KEY_TYPES:
        raise ValueError("the key of an actor must begin with text:, integer: or uuid:")
    key: ActorKey = _KEY_TYPES[name](text)
    return key
