"""Reads and caches the information that a caller needs about a group's class."""

from typing import cast

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.port import call_store, read_from_worker
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.data.deployment_fields import About
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.handles.sending import Recipient
from paxos_ray.machines.actors.calls import Query, Store, query_of
from paxos_ray.machines.actors.schema.answers import hosts_in
from paxos_ray.machines.actors.schema.rows import CREATE, CREATIONS
from paxos_ray.machines.classes.running_method import (
    outside_workflow,
)

ABOUT = [
    *("class", "methods", "parameters", "signatures", "fingerprint", "shapes"),
    *("concurrent", "workflows", "source"),
]
"""The deployment fields that callers need."""


def about(client: Client, name: str, fresh: bool = False) -> About:
    """Return the class description for the group `name`.

    The description is read once and cached. Set `fresh` to read it again. Can raise `UnknownObject`
    or `WrongKind`.
    """
    caller = ActorCaller.of(client, name)
    if caller.about is None or fresh:
        return note_about(client, name, read_about(client, name))
    return caller.about


def note_about(client: Client, name: str, read: About) -> About:
    """Cache and return a description that was just read."""
    caller = ActorCaller.of(client, name)
    is_other_group = caller.about is not None and caller.about["id"] != read["id"]
    if is_other_group and not caller.busy:
        # The group was retired, and its replacement does not know this caller.
        caller = ActorCaller(client.core, name)
        client.callers[name] = caller
    recipient = _recipient_of(read)
    caller.about = read
    client.recipients[name] = recipient
    note_kinds(caller, read)
    return read


def about_query(name: str) -> Query[About]:
    """Return the query that reads the description of the group's class."""
    return cast("Query[About]", query_of(name, Store.deployment, ABOUT))


def read_about(client: Client, name: str) -> About:
    """Read the description from the island, blocking until it arrives."""
    with outside_workflow():  # the result does not affect anything that a replay compares
        if client.is_remote:
            return read_from_worker(client, about_query(name))
        return call_store(client, about_query(name), TIMEOUT_S)


def note_kinds(caller: ActorCaller, about: About) -> None:
    """Tell a caller which methods are workflows, and which are concurrent queries."""
    is_query = about["methods"].get
    caller.workflows = frozenset(about.get("workflows") or ())
    caller.concurrent = frozenset(filter(is_query, about.get("concurrent") or ()))


def _recipient_of(about: About) -> Recipient:
    shapes = (about.get("shapes") or {}).get(about["fingerprint"], {})
    methods = {name: shapes.get(name) for name in about["methods"]}
    return Recipient(about["class"], methods | dict.fromkeys(CREATIONS, shapes.get(CREATE)))


async def ask_recipient(waiter: Waiter, name: str, limit_s: float) -> Recipient | None:
    """Return the class that will handle a message to this group, or None during a code change."""
    described = await waiter.read(about_query(name), limit_s)
    summarized = await waiter.read(query_of(name, Store.summary), limit_s)
    summary = await waiter.result(summarized, limit_s)
    read = await waiter.result(described, limit_s)
    if any(host.version != read["version"] for host in hosts_in(summary)):
        return None  # the old code is still running, and stays if the new hosts cannot start
    return _recipient_of(read)
