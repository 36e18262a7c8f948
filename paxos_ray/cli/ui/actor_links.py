"""Links to durable actors and their runs, and URL encoding for actor keys."""

from uuid import UUID

from paxos_ray.cli.ui.sheets import Cell, link
from paxos_ray.cli.ui.texts import key_text

type ActorKey = str | int | UUID

_KEY_TYPES = {"text": str, "integer": int, "uuid": UUID}
TYPE_NAMES = {kind: name for name, kind in _KEY_TYPES.items()}


def actor_link(group: str, key: ActorKey) -> Cell:
    """Return a cell that links to an actor's sheet."""
    return link(key_text(key), object=group, key=key_parameter(key))


def run_link(group: str, key: ActorKey, id: str) -> Cell:
    """Return a cell that links to a run's sheet."""
    return link(id, object=group, key=key_parameter(key), run=id)


def key_parameter(key: ActorKey) -> str:
    """Encode a key with its type, such as `integer:7`."""
    return f"{TYPE_NAMES[type(key)]}:{key}"


def parse_key(parameter: str) -> ActorKey:
    """Decode a key encoded by `key_parameter`. Raises `ValueError`."""
    name, _, text = parameter.partition(":")
    if name not in _KEY_TYPES:
        raise ValueError("an actor key must begin with text:, integer: or uuid:")
    key: ActorKey = _KEY_TYPES[name](text)
    return key
