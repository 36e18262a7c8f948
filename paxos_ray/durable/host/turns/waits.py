"""Everything that an actor on a host can wait for, and what ends each wait.

An actor runs its queued turns one at a time. `Turns.advance` starts the next one, so whatever ends
a wait calls it again.

**The actor is waiting for a response** if `Actor.waits_for` is a `Wait`. It has at most one such
wait at a time. While waiting, it starts no turns or activations and stays in memory.

**The actor is blocked by something else** in the following cases, which can overlap with each other
and with a `Wait`:

- `Actor.turn`: its current turn has not ended. The turn may be running, or waiting in the
  `Scheduler` for a thread, an isolated turn, a handover, or for its caller to collect earlier
  replies. A suspicious turn first waits for the commit that counts its start. Ended by
  `Turns.finish` or `Turns.abort`.
- `Actor.run`: a run occupies it, so only queries and activations start, and calls to `create` are
  answered. Ended by the activation in which the method returns or raises, or by `Runs.end`.
- `ActiveRun.early`: the store has not confirmed its run's start, so the run cannot have a second
  activation. Ended by the response to that commit, or by `Runs.end`.
- `ActiveRun.is_blocked`: its run is waiting for `max_runs`. Ended by the store's resumption
  message, or by the run's cancellation.
- `GrowingRuns.postponed`: its run is waiting for space on the island. Ended by `GrowingRuns.tick`.
- `Runs.deferred`: its run's messages wait because the program is stopping. Ended by `StopGuard`.
- `Actor.late_streams`: a call's failure is not recorded yet, because the program may be about to
  stop. Only other clients' calls to methods start. Ended by `HeldCalls`.
- `Actor.paused`: a message failed. Later messages wait behind it, while calls continue. Ended by
  the `RESUME` timer, by `Turns.resume_messages` for a held failure, when the message is dropped, or
  when a creation, which may overtake it, succeeds.
- `Placeholders.waiting`: the calls that precede its next message have not arrived. Ended when they
  arrive, or when the kept calls replace them after their caller's session ends.
- `CurrentMail.hold`: it does not exist, and a creation may have been sent before its next call.
  Ended when the host has read the slot's messages.
- `Slot.draining`, `Handover.waiting`: its slot is assigned to another host and is holding back
  either all turns or this one. Ended by `Handover.update`, or when the slot is released or assigned
  back.
- `ItemReads.holds_back`: a query that its turns overtook is running again. Ended when that query
  finishes.

Forgetting a slot ends all of its actors' waits by dropping the actors. The waits are never
answered.
"""

from enum import Enum, auto


class Wait(Enum):
    """A response that an actor is waiting for.

    Only `Actor.begin_wait` and `Actor.end_wait` change an actor's wait. The first six responses
    come from the store. Except for `STATE`, the store is asked only after the actor's earlier turns
    are committed, because they may change the response.
    """

    STATE = auto()
    """The actor is not in memory, and a turn or a run's message needs it.

    While the cache is full, the read is deferred unless it is urgent. `ActorReads.load_state`
    begins this wait, and `_on_state` ends it with the stored state.
    """

    IDEMPOTENCY_KEY = auto()
    """The next call has an idempotency key, and must not run if an earlier call used that key.

    `ActorReads.look_up_key` begins this wait, and `_on_key` ends it with the earlier call's reply,
    if there is one.
    """

    LAST_MESSAGE = auto()
    """The next call forcibly deletes the actor.

    The deletion also drops the actor's messages in the store, including those that have not reached
    this host yet. `ActorReads.look_up_last_message` begins this wait, and `_on_last_message` ends
    it with the number of the slot's last message.
    """

    RUN_RECORD = auto()
    """The next turn is about to start a run, which may already exist in the store.

    An existing run is either being retried or was started by an earlier call with the same
    idempotency key. `RunStarts.look_up` begins this wait, and `_on_record` ends it with the run's
    state.
    """

    JOURNAL = auto()
    """The actor's run has a message but is not in memory, so it must be replayed first.

    `JournalReads.begin` begins this wait, and `_on_journal` ends it with the journal's last page,
    or with any page if the run was ended in the meantime.
    """

    DELETION = auto()
    """The actor is idle, and the store decides whether to delete it in the actor's last commit.

    `IdleWatch.answer` begins this wait, and `IdleWatch._on_decided` ends it after that commit.
    """

    COPY = auto()
    """The `self` of the actor's run is being copied for live queries, perhaps after a replay.

    `LiveQueries.serve` begins this wait, and `LiveQueries._end_wait` ends it with the turn that
    makes the copy, or with a page of the journal that shows that none is needed."""

    ISOLATION = auto()
    """The next turn was running when a host died, and another such turn is being rerun now.

    These turns run one at a time to find out which of them kills its host.

    `SuspiciousTurns.begin` begins this wait, and `release` ends it when this actor is next in line,
    when turns are discarded from its queue, or when another actor's method calls it, since the
    isolated turn may be waiting for that call.
    """
