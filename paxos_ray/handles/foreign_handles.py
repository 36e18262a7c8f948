"""Warns when a replicated class is passed a handle from another island.

A replicated class's messages are part of its own island's log, so they go to the object with the
same name on that island. Citizens cannot reject such handles, because after a restore under a
different name, an object's own handles look foreign too. The caller can tell the difference.
"""

import logging
from contextlib import suppress
from functools import lru_cache
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandClient, IslandId
from paxos_ray.machines.pickling.by_value import Reduce, pack_with_code

log = logging.getLogger("paxos_ray")


def foreign_handle_check(client: Client, name: str) -> Reduce:
    """Return a `Reduce` that only warns, for values pickled for the object `name`."""

    def check(value: Any) -> None:
        if issubclass(type(value), IslandClient) and not _is_same_island(client, value):
            _warn_once(name, client.island_id, value.island_id)

    return check


def check_code(client: Client, name: str, *code: object) -> None:
    """Warn about foreign handles in the variables that classes or functions use."""
    with suppress(Exception):  # the deployment reports what cannot be pickled
        pack_with_code(code, foreign_handle_check(client, name))


def _is_same_island(one: Client, other: Client) -> bool:
    if one.island_id != other.island_id:
        return False
    known_roots = {one.credentials.root, other.credentials.root} - {""}
    return len(known_roots) < 2


@lru_cache(maxsize=256)
def _warn_once(name: str, island: IslandId, other_island: IslandId) -> None:
    log.warning(
        "the replicated object %r was passed a handle of the island %s. A replicated class can "
        "send only within its own island, so a message sent with that handle would go to the "
        "object with the same name on %s. To reach another island, call it from a workflow's step",
        name,
        other_island,
        island,
    )
