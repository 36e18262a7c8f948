"""Adds run-related rows to a commit, other than the outcome of an activation.

A *note* is a fact about a run that no activation records, and it may even arise after the run has
ended. One example is the late result of a stopped attempt, which the store adds to the journal. A
note never changes the run's state. A *permit* request asks whether an attempt may start under its
step's limit.
"""

from collections.abc import Callable

from paxos_ray.durable.host.slots import ActiveRun, Actor
from paxos_ray.durable.host.steps.permits import to_ask_for
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.workflows.activation.effects import Effects
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.limit_rows import PermitRow
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import NOTE, RunRow, RunVersion


def note_attempt(
    store: StoreClient, attempt: Attempt, entry: Entry, then: Callable[[], None] | None = None
) -> None:
    """Add a note about an attempt to its run's journal, and call `then` after the commit."""
    slot = attempt.actor.slot
    # An attempt loses its number when its run's ID is reused. See `StoppedAttempts.disown`.
    if slot.forgotten or not attempt.number:
        return
    key = attempt.actor.key
    packed = entry._replace(name=attempt.step.key, number=attempt.number).pack()
    size = ITEM_BYTES + len(packed)
    batch = store.batch(slot)
    batch.runs.append(RunRow(slot.index, key, attempt.run_id, "", NOTE, entries=(packed,)))
    batch.size += size
    store.unsent_bytes += size
    if then is not None:
        batch.then.append(then)
    # The attempt's own `Actor` may have been evicted and its key reloaded in the meantime.
    if (actor := slot.actors.get(key)) is not None:
        actor.commit = batch.number  # a replay must read the journal after this commit
        if actor.run is not None and actor.run.id == attempt.run_id:
            actor.run.noted_bytes += size
    else:
        slot.last_stray_note = batch.number


def note_misfit(store: StoreClient, actor: Actor, run: ActiveRun, why: str) -> None:
    """Tell the store why a run cannot move to its host's code."""
    version = plain_row(RunVersion(misfit=why))
    batch = store.batch(actor.slot)
    batch.runs.append(RunRow(actor.slot.index, actor.key, run.id, "", NOTE, version=version))
    actor.commit = batch.number  # a replay must read the version after this commit


def ask_for_permits(store: StoreClient, actor: Actor, run: ActiveRun, effects: Effects) -> None:
    """Request permits for an activation's new attempts, and queue its other limited steps.

    The rows go into the same batch as the activation, even if that batch is full: rule "permit
    before attempt".
    """
    limited = [each for each in effects.begin if each.step.options.limit and not each.is_adopted]
    slot = actor.slot
    batch = slot.batches[actor.commit - slot.committed - 1]
    asking = to_ask_for(limited)
    rows = list(map(store.permits.row_for, asking))
    batch.asking += zip((row.permit for row in rows), asking, strict=True)
    rows += [PermitRow(slot.index, actor.key, run.id, *each) for each in effects.waits.items()]
    batch.permits += rows
    batch.size += ITEM_BYTES * len(rows)
    store.unsent_bytes += ITEM_BYTES * len(rows)
