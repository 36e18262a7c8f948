"""Cleans up the sessions, hosts and permits of an embedded island's outgoing owner.

On Ray these must expire, because their process may only appear dead. Here, the directory lock
proves that it is gone. An owner runs this cleanup for its predecessor at startup and for itself at
shutdown. The cleanup needs no client and no new thread, which Python would not start during exit.
It is safe to interrupt at any point and repeat.
"""

from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.server import EmbeddedServer
from paxos_ray.local.server import settle
from paxos_ray.machines.actors.calls import ALL_SUMMARIES, Store, change_of
from paxos_ray.machines.actors.schema.answers import HostSummary, Summary, hosts_in
from paxos_ray.machines.actors.schema.keys import SLOTS
from paxos_ray.machines.actors.schema.rows import FAILED, AttemptRow, parser_of, plain, plain_row
from paxos_ray.machines.actors.schema.run_rows import NOTE, RunPage, RunRow
from paxos_ray.machines.actors.schema.step_rows import CLAIMED, AttemptRecord
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.operations import Operation, encode_batch, encode_close, encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls, messages
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.settings import SESSION_MS

_BATCH = 200  # operations per entry


def end_owner(server: EmbeddedServer, is_orderly: bool, deadline: Deadline) -> None:
    """Remove the owner's hosts and close its sessions.

    If `is_orderly` is true, no message or step is charged with a crash. Raises `TimeoutError` after
    `deadline`, or the island's error if it has stopped.
    """
    thread = server.thread
    # A read ensures that all earlier writes are applied, including any that a crash left
    # uncommitted.
    server.call(*calls.read(seal([]))).future().result(deadline.timeout_s())
    operations = thread.inspect(partial(_ending_groups, is_orderly)).result(deadline.timeout_s())
    if operations:
        session = unseal(
            write(thread, encode_open(SESSION_MS)).result(deadline.timeout_s())
        ).position
        for first in range(0, len(operations), _BATCH):
            batch = encode_batch(session, first + 1, first, operations[first : first + _BATCH])
            write(thread, batch).result(deadline.timeout_s())
    sessions = thread.inspect(Replica.session_names).result(deadline.timeout_s())
    ending = [name for name in sessions if name not in server.remote_sessions]
    for closing in [write(thread, encode_close(name)) for name in ending]:
        closing.result(deadline.timeout_s())


def write(thread: CitizenThread, entry: bytes) -> Future[Any]:
    """Append a log entry, even if only reserved disk space is left."""
    future: Future[Any] = Future()
    thread.submit(messages.WRITE, entry, partial(settle, future), uses_reserve=True)
    return future


def joined_hosts(replica: Replica) -> list[HostSummary]:
    """Return the hosts that have joined, across all groups."""
    return [host for group in _groups(replica).values() for host in hosts_in(group) if host.node]


def _groups(replica: Replica) -> dict[str, Summary]:
    groups: dict[str, Summary] = replica.query(*ALL_SUMMARIES)
    return groups


def _ending_groups(is_orderly: bool, replica: Replica) -> list[Operation]:
    operations: list[Operation] = []
    for name, group in _groups(replica).items():
        joined = [host.id for host in hosts_in(group) if host.node]
        store = replica.standard(name, ActorStore)
        assert store is not None
        operations += _ending_detached_steps(name, store, is_orderly)
        if is_orderly:
            operations += _excusing_work(name, store)
            # Removing a host that has no slots does not mark any message as suspicious.
            operations += [change_of(name, Store.release, id, list(range(SLOTS))) for id in joined]
        operations += [change_of(name, Store.remove, id, None) for id in joined]
        gone = (*joined, *group.get("departed", ()))
        operations += [change_of(name, Store.free_permits, id) for id in gone]
    return operations


def _ending_detached_steps(name: str, store: ActorStore, is_orderly: bool) -> Iterator[Operation]:
    """Yield operations that abandon the running attempts of detached steps.

    If this were left to the next host, the downtime would count toward their `timeout_s`.
    """
    for attempt, fields in store.attempts([]):
        record = parser_of(AttemptRecord)(fields)
        if record.state == CLAIMED:
            if is_orderly:
                yield change_of(name, Store.note_drain, attempt, record.claimant)
            yield change_of(name, Store.give_up_attempt, attempt, CLAIMED, b"its program has died")


def _excusing_work(name: str, store: ActorStore) -> Iterator[Operation]:
    """Yield commits that keep in-flight steps and messages from being blamed for the stop.

    A host that hands over its slots makes these commits itself. The store clears a message's starts
    only when it records an outcome, so this costs the message an attempt. However, the message is
    not given up on unless it fails.
    """
    for host, commit, runs, started in store.running_work():
        rows = [
            RunRow(commit.slot, key, id, "", NOTE, entries=notes).plain()
            for key, id in runs
            if (notes := _leaving_notes(store, key, id))
        ]
        attempts = [AttemptRow(commit.slot, number, FAILED) for number in started]
        if rows or attempts:
            yield change_of(
                name,
                Store.commit_turns,
                host,
                [plain_row(commit)],
                handled=plain(attempts),
                runs=rows,
            )


def _leaving_notes(store: ActorStore, key: str, id: str) -> tuple[bytes, ...]:
    # Most starts find no such run and can skip importing workflows.
    from paxos_ray.durable.workflows.journal import LEFT, Entry
    from paxos_ray.durable.workflows.replay.history import History

    entries: list[bytes] = []
    while rows := RunPage.parse(store.run_page(key, id, False, len(entries))).rows:
        entries += rows
    blamed = History(entries).blamed_attempts()
    return tuple(Entry(LEFT, step, number=number).pack() for step, number in blamed)
