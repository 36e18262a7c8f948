"""Ends the sessions, hosts and permits of the process that has owned an embedded island.

On Ray they have to expire, because their process may only seem dead. Here the lock of the
directory proves that it has gone. An owner does this for its predecessor when it starts, and for
itself when it stops. It needs no client and no new thread, which Python refuses at its exit."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypeVar

from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.machines import OK, Operation, decode_replies, encode_batch, encode_close
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Query, Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import Summary, hosts_in
from paxos_ray.machines.actors.schema.keys import SLOTS
from paxos_ray.machines.actors.schema.step_rows import CLAIMED, DRAINED, AttemptRecord
from paxos_ray.retry import Deadline
from paxos_ray.wire.codec import seal, unseal

T = TypeVar("T")


def end_owner(server: EmbeddedServer, is_orderly: bool, deadline: Deadline) -> None:
    """End all sessions and hosts. If that `is_orderly`, it counts as no death for any message or
    step. Raises `NoAnswer` after the `deadline`, and the island's error if it has stopped."""
    groups = _read(server, ALL_SUMMARIES, deadline) or {}
    operations = [
        operation
        for name, group in groups.items()
        for operation in _ending_hosts(server, name, group, is_orderly, deadline)
    ]
    if operations:
        session = unseal(server.call("open", ()).wait(deadline.left_s())).position
        server.call("write", (encode_batch(session, 1, 0, operations),)).wait(deadline.left_s())
    state = server.citizen.state
    with state.lock:
        sessions = state.applied_log.replica.session_names()
    for closing in [server.call("write", (encode_close(name),)) for name in sessions]:
        closing.wait(deadline.left_s())


def _ending_hosts(
    server: EmbeddedServer, name: str, group: Summary, is_orderly: bool, deadline: Deadline
) -> Iterator[Operation]:
    joined = [host.id for host in hosts_in(group) if host.node]
    if is_orderly:
        for id in joined:  # a host without slots makes no message suspicious
            yield change_of(name, Store.release, id, list(range(SLOTS)))
        attempts = _read(server, query_of(name, Store.attempts, []), deadline)
        for attempt, fields in attempts or ():
            record = AttemptRecord._make(fields)
            if record.state == CLAIMED and record.shortage != DRAINED:
                yield change_of(name, Store.note_drain, attempt, record.claimant)
    for id in joined:
        yield change_of(name, Store.remove, id, None)
    for id in (*joined, *group.get("departed", ())):
        yield change_of(name, Store.free_permits, id)


def _read(server: EmbeddedServer, query: Query[T], deadline: Deadline) -> T | None:
    """The answer to a query; None if the island's feature level lacks it."""
    answer: Any = unseal(server.call("read", (seal([tuple(query)]),)).wait(deadline.left_s()))
    (reply,) = decode_replies(answer.replies)
    value: T = reply.value
    return value if reply.status is OK else None
