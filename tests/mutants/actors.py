"""Bugs that violate the durable actor rules named in `paxos_ray/durable/host/host.py`."""

import pytest

from paxos_ray.durable.calling.host_calls import HostCalls
from paxos_ray.durable.collections.owner import ActorCollections
from paxos_ray.durable.collections.table import ItemTable
from paxos_ray.durable.host import queries
from paxos_ray.durable.host.actor_reads import ActorReads
from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.callers import Callers
from paxos_ray.durable.host.item_reads import ItemReads
from paxos_ray.durable.host.placeholders import Placeholders
from paxos_ray.durable.host.schedules import Schedules
from paxos_ray.durable.host.turns.outcomes import OutcomeRecorder
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.callers import ActorCallers
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.items import ActorItems
from tests.core.harness import plant
from tests.mutants.mutant import PROGRESS, mutant
from tests.simulator.workloads.actor_collections import ITEMS
from tests.simulator.workloads.actor_ledger import (
    ANSWERS,
    MESSAGES,
    ONCE,
    ORDER,
    QUERIES,
    STATE,
    TIMERS,
)
from tests.simulator.workloads.actor_schedule import ActorSchedule


def actors(seed: int) -> str | None:
    """Run the seed's schedule with durable actors."""
    return ActorSchedule(seed).run().failure


@mutant(STATE, ONCE, ITEMS, run=actors)
def commit_of_another_epoch_accepted(patch: pytest.MonkeyPatch) -> None:
    """Fencing: the store accepts commits from a host that lost its slot."""
    rule = "if slot is None or (slot.host, slot.epoch) != (host, commit.epoch):"
    plant(patch, ActorHosts, "accept", rule, "if slot is None:")


@mutant(STATE, ONCE, ORDER, ITEMS, run=actors)
def commit_after_a_gap_accepted(patch: pytest.MonkeyPatch) -> None:
    """Gapless commits: the store accepts a commit even though the previous one was lost."""
    plant(patch, ActorHosts, "accept", "number != slot.commits + 1", "number <= slot.commits")


@mutant(ANSWERS, run=actors)
def reply_before_its_commit(patch: pytest.MonkeyPatch) -> None:
    """Output commit: the caller receives its reply as soon as the method returns."""
    rule = "batch.replies.setdefault(turn.stream, {})[turn.number] = outcome.reply"
    early = "turn.stream.caller.replies[actor.slot.index, turn.number] = outcome.reply"
    plant(patch, OutcomeRecorder, "record", rule, f"{rule}; {early}")


@mutant(MESSAGES, run=actors)
def message_without_its_commit(patch: pytest.MonkeyPatch) -> None:
    """Output commit: a turn's messages are sent even if its commit is rejected."""
    rule = "Commit.parse(outcomes, accepted)"
    every = "Commit.parse(outcomes, range(128)).messages"
    plant(patch, ActorStore, "commit_turns", rule, f"{rule}._replace(messages={every})")
    spec = ActorStore.changes["commit_turns"]
    patch.setattr(spec, "function", ActorStore.commit_turns)


@mutant(ONCE, TIMERS, run=actors)
def message_removed_by_a_later_commit(patch: pytest.MonkeyPatch) -> None:
    """Atomic acknowledgement: a message is removed one commit after its turn is committed."""
    rule = 'batch.handled.append(AttemptRow(slot.index, turn.number, outcome, error or ""))'
    later = rule.replace("batch.", "self._store.batch(turn.actor.slot).")
    bug = f"{rule} if error else batch.then.append(lambda: {later})"
    plant(patch, OutcomeRecorder, "_record_message", rule, bug)


@mutant(ORDER, run=actors)
def call_after_a_gap_admitted(patch: pytest.MonkeyPatch) -> None:
    """Numbered calls: a host admits each call once, on arrival, even after a gap."""
    rule = "stream.next in stream.arrived:\n        call = stream.arrived[stream.next]"
    bug = "stream.arrived:\n        call = stream.arrived[min(stream.arrived)]"
    plant(patch, Callers, "admit", rule, bug)
    seen = "self.__dict__.setdefault('seen', set())"
    bug = f"if call.number > stream.mark and (stream, call.number) not in {seen}"
    bug += f" and not {seen}.add((stream, call.number)):"
    plant(patch, Callers, "_take_calls", "if call.number >= stream.next:", bug)


@mutant(ONCE, run=actors)
def call_under_way_admitted_again(patch: pytest.MonkeyPatch) -> None:
    """Numbered calls: a duplicate call is admitted while the original is still uncommitted."""
    rule = "if call.number >= stream.next:"
    again = "call.number > stream.mark and call.number not in stream.replies"
    bug = (
        f"stream.next = min(stream.next, call.number) if {again} else stream.next\n{' ' * 8}{rule}"
    )
    plant(patch, Callers, "_take_calls", rule, bug)


@mutant(ONCE, run=actors)
def committed_call_runs_again(patch: pytest.MonkeyPatch) -> None:
    """Numbered calls: a new host reruns a call whose reply is already stored."""
    plant(patch, Callers, "admit", "if number in stream.replies:", "if False:")


@mutant(PROGRESS, run=actors)
def calls_not_sent_to_the_new_host(patch: pytest.MonkeyPatch) -> None:
    """Numbered calls: a caller does not resend calls to a new host."""
    plant(patch, HostCalls, "_repeat", "stream.sent = 0", "pass")


@mutant(ORDER, run=actors)
def message_overtakes_its_calls(patch: pytest.MonkeyPatch) -> None:
    """Placeholders: an actor processes a message while its sender's earlier calls are missing."""
    plant(patch, Turns, "_pass_placeholder", "self.placeholders.put_calls_first(turn)", "True")


@mutant(ORDER, run=actors)
def message_runs_without_its_calls(patch: pytest.MonkeyPatch) -> None:
    """Kept calls: a new host drops calls whose caller has exited."""
    plant(patch, Placeholders, "_recover", "if kept.is_confirmed:", "if False:")


@mutant(ORDER, run=actors)
def lost_calls_go_unnoticed(patch: pytest.MonkeyPatch) -> None:
    """Kept calls: messages run even though their placeholder is unconfirmed."""
    plant(patch, Placeholders, "_fail_messages", "if is_message and", "if False and")


@mutant(ONCE, ANSWERS, run=actors)
def unconfirmed_call_recovered(patch: pytest.MonkeyPatch) -> None:
    """Kept calls: a new host runs a call that a previous host may have answered."""
    plant(patch, Placeholders, "_recover", "if kept.is_confirmed:", "if True:")


@mutant(ONCE, run=actors)
def replies_dropped_without_their_mark(patch: pytest.MonkeyPatch) -> None:
    """Low-water mark: the store drops confirmed replies without saving the mark."""
    plant(patch, ActorCallers, "store", "self._marks.put((caller, slot), (row.mark,))", "pass")


@mutant(ONCE, run=actors)
def calls_of_an_ended_session_admitted(patch: pytest.MonkeyPatch) -> None:
    """Low-water mark: an ended session's calls are admitted after its marks and replies are
    deleted.
    """
    plant(patch, ActorStore, "_fetch", "if caller not in self._callers:", "if False:")


@mutant(STATE, ITEMS, run=actors)
def evicted_before_its_commit(patch: pytest.MonkeyPatch) -> None:
    """Late eviction: an actor is evicted from host memory while its commits are in flight."""
    plant(patch, ActorCache, "evict", "actor.commit > actor.slot.committed", "False")


@mutant(QUERIES, run=actors)
def query_before_earlier_commits(patch: pytest.MonkeyPatch) -> None:
    """Confirmed queries: a query is answered before the turns it observed are committed."""
    rule = "actor.after_commits(partial(self._confirm, actor.slot, answer))"
    plant(patch, Turns, "end", rule, "self._confirm(actor.slot, answer)")


@mutant(QUERIES, run=actors)
def query_without_a_read(patch: pytest.MonkeyPatch) -> None:
    """Confirmed queries: a host answers a query without checking that it still owns the slot."""
    plant(patch, Turns, "end", "partial(self._confirm, actor.slot, answer)", "answer")


@mutant(TIMERS, run=actors)
def cancelled_timer_runs(patch: pytest.MonkeyPatch) -> None:
    """A timer runs even though it was cancelled or replaced after it fired."""
    plant(patch, Turns, "_advance_first", "_is_withdrawn(turn.timer, actor)", "False")
    patch.setattr(Schedules, "is_outdated", lambda *_: False)  # expects an active timer


@mutant(STATE, ONCE, run=actors)
def idempotency_key_read_too_early(patch: pytest.MonkeyPatch) -> None:
    """An idempotency key is looked up before the actor's earlier turns are committed."""
    plant(patch, ActorReads, "look_up_key", "actor.after_commits(read)", "read()")


@mutant(ONCE, STATE, ANSWERS, run=actors)
def cancelled_turn_counts(patch: pytest.MonkeyPatch) -> None:
    """A cancelled turn's outcome is committed if its method returns anyway."""
    plant(patch, Turns, "finish", "if turn.is_cancelled:", "if turn.is_cancelled and turn.timer:")


@mutant(QUERIES, ITEMS, run=actors)
def concurrent_query_before_earlier_commits(patch: pytest.MonkeyPatch) -> None:
    """Confirmed queries: a query that runs concurrently with a turn exposes uncommitted state."""
    plant(patch, queries, "copy_of", "real.commit", "0")


@mutant(ITEMS, run=actors)
def items_of_a_refused_commit_stored(patch: pytest.MonkeyPatch) -> None:
    """Fencing: a turn's items are stored even if its commit is rejected."""
    plant(patch, ActorStore, "_commit", "if row.slot in accepted:", "if True:")


@mutant(ITEMS, run=actors)
def items_read_before_earlier_commits(patch: pytest.MonkeyPatch) -> None:
    """Consistent items: a turn reads a page before its actor's earlier turns are committed."""
    plant(patch, ItemReads, "read", "actor.after_commits(load)", "load()")


@mutant(ITEMS, run=actors)
def items_read_in_another_epoch(patch: pytest.MonkeyPatch) -> None:
    """Consistent items: a host that lost its slot reads items written by the next owner."""
    rule = "PAGE_REQUEST.fits(wanted):"
    bug = f"{rule}\n{' ' * 12}epoch = self._hosts.slots[slot_of(key)].epoch"
    plant(patch, ActorStore, "_fetch", rule, bug)


@mutant(ITEMS, run=actors)
def overtaken_query_goes_on(patch: pytest.MonkeyPatch) -> None:
    """Consistent items: a query on a copy reads items that a later turn has changed."""
    patch.setattr(ItemReads, "_is_overtaken", lambda *_: False)


@mutant(ITEMS, run=actors)
def removed_item_loaded_again(patch: pytest.MonkeyPatch) -> None:
    """Loading a page restores an item that the current turn removed."""
    plant(patch, ItemTable, "_load_page", " and key not in self._removed", "")


@mutant(ITEMS, run=actors)
def change_in_place_not_stored(patch: pytest.MonkeyPatch) -> None:
    """An item that was only read is not checked for changes at the end of the turn."""
    plant(patch, ItemTable, "get", "if type(value) not in ATOMS:", "if False:")


@mutant(ITEMS, run=actors)
def items_in_use_sent_as_drafts(patch: pytest.MonkeyPatch) -> None:
    """Changes to existing items are sent ahead of their turn, like new items."""
    plant(patch, OutcomeRecorder, "_record_drafts", "changes.unused_from", "''")


@mutant(ITEMS, run=actors)
def drafts_outlive_their_epoch(patch: pytest.MonkeyPatch) -> None:
    """Drafts from a turn that never committed remain in the store."""
    patch.setattr(ActorItems, "drop_drafts", lambda *_: None)


@mutant(ITEMS, run=actors)
def items_outlive_their_actor(patch: pytest.MonkeyPatch) -> None:
    """A commit includes a turn's items even though a later turn in it deletes the actor."""
    plant(patch, OutcomeRecorder, "_record_state", "batch.items.pop(actor.key, None)", "pass")


@mutant(ITEMS, run=actors)
def items_outlive_their_collection(patch: pytest.MonkeyPatch) -> None:
    """A collection remains in the store after it is removed from the actor's state."""
    plant(patch, ActorCollections, "changes", "if number not in self._found", "if False")
