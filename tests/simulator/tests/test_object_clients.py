"""Simulated clients of replicated objects get correct results, and planted bugs are found."""

from collections import Counter
from typing import Any, NamedTuple

import pytest

from paxos_ray.machines.classes import checkpoints
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.runners import LocalRunner
from paxos_ray.machines.classes.undo import ReplayUndo
from paxos_ray.machines.context import Context
from paxos_ray.machines.replica.kinds import STANDARD
from paxos_ray.machines.replica.registry import ObjectRegistry
from paxos_ray.machines.replica.sessions import Sessions
from paxos_ray.machines.standard.barrier import Barrier
from paxos_ray.machines.standard.leases import LeasedObject
from paxos_ray.machines.standard.list import List
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.standard.permits import Grants
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.standard.queue_items import Items
from paxos_ray.machines.standard.queue_jobs import Jobs
from paxos_ray.machines.standard.sequence import Sequence
from paxos_ray.machines.standard.set import Set
from tests.core.harness import plant
from tests.simulator.workloads.client_network import ClientNetwork
from tests.simulator.workloads.models import BANK, Refusal
from tests.simulator.workloads.object_clients import HIGHEST_LEVEL_KINDS
from tests.simulator.workloads.object_schedule import ObjectSchedule, run_objects
from tests.support.object_histories import Replay, applied_calls
from tests.support.object_invariants import broken

SEEDS = 56


@pytest.mark.slow
def test_clients_of_objects_get_correct_results() -> None:
    used: Counter[str] = Counter()
    bank: Counter[str] = Counter()
    ended: Counter[str] = Counter()
    refused = 0
    for seed in range(SEEDS):
        schedule = ObjectSchedule(seed)
        summary = schedule.run()
        assert summary.failure is None, f"seed {seed}: {summary.failure} {summary.detail}"
        for attempt in schedule.clients.attempts():
            used[attempt.call[0]] += attempt.acknowledged
            refused += isinstance(attempt.result, Refusal)
            if attempt.call[0] == BANK and attempt.acknowledged:
                refusal = isinstance(attempt.result, Refusal)
                bank[attempt.result.error if refusal else attempt.call[1]] += 1
        replay = Replay(schedule.global_log.entries[p] for p in schedule.global_log.chain)
        ended.update(ending.method for ending in replay.endings)
        check_invariants(schedule, replay)
    kinds = {machine.kind for machine in STANDARD} - {"rate_limiter"}  # it has its own workload
    least = {kind: 20 if kind in HIGHEST_LEVEL_KINDS else 100 for kind in kinds}
    assert all(used[kind] > count for kind, count in least.items()), used
    methods = ("deploy", "retire", "upgrade", "transfer", "earmark", "settle", "raffle")
    errors = ("Overdrawn", "NotYours", "UnknownObject", "AlreadyDeployed")
    assert all(bank[each] for each in (*methods, *errors)), bank
    assert ended["session_ended"] > 5, "sessions ended that held something"
    assert ended["over"] > 10, "leases were over"
    assert refused > 50


def check_invariants(schedule: ObjectSchedule, replay: Replay) -> None:
    """Check the guarantees of each kind of object. The models alone could have the same mistake."""
    items: frozenset[int] = frozenset()
    if "queue" in replay.kinds:
        dead = frozenset(item[0] for item in replay.query("queue", "dead"))
        items = dead | {id for id in range(1_000) if replay.query("queue", "item", id) is not None}
    calls = applied_calls(schedule.clients.recorder, schedule.clients.members, replay)
    for name in replay.kinds:
        of_it = [call for call in calls if call.call[0] == name]
        assert broken(name, of_it, replay, items) == []


def test_a_stale_query_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def read(self: ClientNetwork, citizen: Any, floor: Any, on_outcome: Any) -> None:
        if citizen.alive and citizen.stateful:
            on_outcome(citizen, citizen.top)

    monkeypatch.setattr(ClientNetwork, "read", read)
    assert run_objects(402).failure == "linearizable"


def test_the_same_seed_is_the_same_run() -> None:
    assert run_objects(3) == run_objects(3)


class Bug(NamedTuple):
    """A bug in a method: the first seed that finds it, a description, and the text to replace in
    the method's source."""

    seed: int
    description: str
    owner: type
    method: str
    rule: str
    instead: str

    def plant(self, patch: pytest.MonkeyPatch) -> None:
        """Plant the bug. A method of a standard object is also in the table of its kind."""
        plant(patch, self.owner, self.method, self.rule, self.instead)
        listed = getattr(self.owner, "changes", {}).get(self.method)
        if listed is not None:
            patch.setattr(listed, "function", vars(self.owner)[self.method])


BUGS = {
    "session_keeps_its_grants": Bug(
        1,
        "The grants of a session outlive it.",
        ObjectRegistry,
        "session_ended",
        "if names or self._always_notified:",
        "if False:",
    ),
    "closed_session_goes_on": Bug(
        6,
        "A client that ends its session keeps its grants.",
        Sessions,
        "close",
        "self._open.pop(name, None) is not None",
        "False",
    ),
    "leases_never_end": Bug(
        2, "Leases and timers never end.", ObjectRegistry, "tick", "due <= stamp", "False"
    ),
    "ticks_after_the_entry": Bug(
        250,
        "A lease that ends at a stamp still holds for the entry with that stamp.",
        ObjectRegistry,
        "tick",
        "due <= stamp",
        "due < stamp",
    ),
    "wait_queue_is_passed": Bug(
        18,
        "A new request gets free permits although others wait.",
        Grants,
        "ask",
        "not self.waiting and",
        "",
    ),
    "last_come_first_served": Bug(
        5,
        "The wait queue is served from its end.",
        Grants,
        "serve",
        "self.waiting.first()",
        "[*self.waiting.items()][-1]",
    ),
    "anybody_releases": Bug(
        60,
        "A session can release the grant of another.",
        Grants,
        "mine",
        "grant.session == context.session",
        "True",
    ),
    "cancel_of_a_grant_takes_it": Bug(
        5,
        "A cancel that comes too late is reported as successful.",
        LeasedObject,
        "cancel",
        "return self._granted",
        "return CANCELLED",
    ),
    "renewed_from_the_old_end": Bug(
        5,
        "A lease that is renewed lasts longer than asked for.",
        Grants,
        "renew",
        "stamp_after(context, lease_ms)",
        "stamp_after(context, lease_ms and 2 * lease_ms)",
    ),
    "due_lost_in_a_snapshot": Bug(
        5,
        "A citizen that has loaded a snapshot knows of no leases.",
        Grants,
        "load",
        "self._lease(number, expires)",
        "pass",
    ),
    "item_done_by_an_old_delivery": Bug(
        37,
        "A session can acknowledge the delivery of another.",
        Queue,
        "_mine",
        "taken is not None and taken[0] == context.session",
        "taken is not None",
    ),
    "item_lost_with_its_taker": Bug(
        1,
        "The items that a session has taken are lost when it ends.",
        Items,
        "_put_back",
        "self._store(id, item, due)",
        "pass",
    ),
    "priorities_forgotten": Bug(
        1,
        "Items are ordered by age alone.",
        Items,
        "_store",
        "self._ready[item[1], id]",
        "self._ready[0, id]",
    ),
    "taken_too_often": Bug(
        63,
        "An item is taken again after its last attempt.",
        Jobs,
        "_put_back",
        "self._attempts is not None",
        "False",
    ),
    "taken_too_early": Bug(
        230,
        "An item with a delay can be taken at once.",
        Items,
        "_store",
        "due is None",
        "True",
    ),
    "unreceived_delivery_counts": Bug(
        104,
        "A delivery that was never confirmed counts as an attempt.",
        Jobs,
        "end",
        "number in self._unconfirmed and number in self.held",
        "False",
    ),
    "result_goes_to_nobody": Bug(
        104,
        "A session never learns the result of the item that it has requested.",
        Queue,
        "_done",
        "number is not None",
        "False",
    ),
    "timer_lost_in_a_snapshot": Bug(
        213,
        "A citizen that has loaded a snapshot knows of no timers.",
        DeployedObject,
        "snapshot",
        "if self.timers",
        "if False",
    ),
    "range_overlaps": Bug(
        0,
        "The next range begins in the one before.",
        Sequence,
        "reserve",
        "+= count",
        "+= max(1, count - 1)",
    ),
    "gathering_opens_early": Bug(
        25,
        "A party that has left still counts.",
        Barrier,
        "arrive",
        "len(self._waiting) == parties",
        "ticket % parties == 0",
    ),
    "version_not_compared": Bug(
        1,
        "A conditional put ignores the version of the key.",
        Map,
        "put_if_version",
        "version != (0 if row is None else row[1])",
        "False",
    ),
    "raised_and_not_undone": Bug(
        3,
        "The changes of a method that raises are not undone.",
        LocalRunner,
        "_try",
        "self._undo.roll_back(record, failure, context.position)",
        "pass",
    ),
    "journal_lost_in_a_snapshot": Bug(
        98,
        "A snapshot has the last checkpoint, but not the calls since.",
        DeployedObject,
        "snapshot",
        "self.checkpoints.journal.copy()",
        "[]",
    ),
    "replayed_at_another_index": Bug(
        88,
        "A replayed call gets another index in its entry than it had.",
        checkpoints,
        "context_of",
        "index=index",
        "index=index + 1",
    ),
    "replayed_at_another_time": Bug(
        173,
        "A replayed call gets another stamp than it had.",
        checkpoints,
        "context_of",
        "Position(*position), stamp,",
        "Position(*position), stamp + 1_000,",
    ),
    "hook_not_in_the_journal": Bug(
        8,
        "Calls of hooks are not replayed.",
        ReplayUndo,
        "commit",
        "self._hash_before = None",
        "if record[0] != 'call': return",
    ),
    "same_id_for_all_calls_of_an_entry": Bug(
        3, "Two calls of a batch get the same id.", Context, "fresh_id", "{drawn.index}", "0"
    ),
    "left_in_the_set": Bug(
        13,
        "A value that was removed from a set still counts as a member.",
        Set,
        "remove",
        "self._numbers.pop(_key(value), None)",
        "self._numbers.get(_key(value))",
    ),
    "list_begins_too_early": Bug(
        13,
        "After its first value is removed, a list begins at the old place.",
        List,
        "popleft",
        "self._first += 1",
        "pass",
    ),
    "retired_and_there_still": Bug(
        3,
        "An object that was retired is found again.",
        ObjectRegistry,
        "_retire",
        "self._deployed.pop(name, None)",
        "pass",
    ),
    "upgraded_whatever_the_class_is": Bug(
        13,
        "An upgrade from one class is applied to an object that has another.",
        ObjectRegistry,
        "_upgrade",
        "fingerprint != present",
        "False",
    ),
    "upgraded_from_an_old_state": Bug(
        88,
        "An upgrade loses the calls since the last checkpoint.",
        DeployedObject,
        "packed_for_upgrade",
        "not self.checkpoints.journal",
        "True",
    ),
    "failed_upgrade_stays": Bug(
        83,
        "An upgrade replaces the object although its migration has failed.",
        DeployedObject,
        "_begin",
        "outcome.failed",
        "False",
    ),
    "any_class_is_the_same": Bug(
        13,
        "A deployment is accepted although the object has another class.",
        ObjectRegistry,
        "_deploy",
        "existing.code.fingerprint == fingerprint",
        "True",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_found(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_objects(bug.seed).failure is None, "without the bug, too"
    bug.plant(monkeypatch)
    assert run_objects(bug.seed).failure is not None, f"not caught: {bug.description}"
