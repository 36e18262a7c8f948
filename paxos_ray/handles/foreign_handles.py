"""Keeps handles from other islands, and ObjectRefs, away from replicated classes.

A replicated class's messages are part of its own island's log, so they go to the object with the
same name on that island. Citizens cannot reject such handles, because after a restore under a
different name, an object's own handles look foreign too. The caller can tell the difference.
"""

from functools import partial
from os.path import isabs
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandClient, IslandId
from paxos_ray.client.steps import log_once
from paxos_ray.machines.classes.running_method import in_workflow
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.user_code.by_value import pack_with_code, refuse_object_ref
from paxos_ray.machines.user_code.reducer import Reduce


class ForeignHandle(Exception):
    """Raised during pickling. Callers receive its text in `InvalidArguments`."""


def argument_check(client: Client, name: str, is_query: bool = False) -> Reduce:
    """Return a `Reduce` that only checks, for arguments that are pickled for the object `name`."""

    def check(value: Any) -> None:
        if not in_workflow():  # a run from an earlier release must replay as it ran
            refuse_object_ref(value)
        if not is_query:  # a query cannot send messages
            _check_handle(client, name, value)

    return check


def check_code(client: Client, name: str, *code: object) -> None:
    """Raise `InvalidArguments` for foreign handles in the variables of classes or functions."""
    try:
        pack_with_code(code, partial(_check_handle, client, name))
    except ForeignHandle as error:
        raise InvalidArguments(str(error)) from None
    except Exception:  # noqa: BLE001 - the deployment reports what cannot be pickled
        return


def _check_handle(client: Client, name: str, value: Any) -> None:
    if not issubclass(type(value), IslandClient) or value.island_id == client.island_id:
        return
    text = (
        f"the replicated object {name!r} was passed a handle of the island {value.island_id}. A "
        "replicated class can send only within its own island, so a message would go to the "
        f"object with the same name on {client.island_id}. Pass the object's name instead, and "
        "call the other island from a workflow's step"
    )
    if in_workflow() or _may_be_same(client.island_id, value.island_id):
        log_once(text)
    else:
        raise ForeignHandle(text)


def _may_be_same(one: IslandId, other: IslandId) -> bool:
    """Return whether two different IDs may be two ways to reach one island, as by a gateway."""
    return one.name == other.name and not (isabs(one.location) and isabs(other.location))
