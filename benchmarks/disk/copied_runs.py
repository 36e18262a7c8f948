"""Fills an island with copies of a completed run.

A million real runs take an hour on two cores. Each copy is instead sent as the commit that a host
would use to finish the run. Only the citizens do any work, and they store the same data as for a
real run.

This module also runs with release 0.13, which has no typed store calls, so commits use that
release's format.
"""

from collections import Counter, defaultdict
from secrets import token_hex
from time import sleep
from typing import Any

import paxos_ray
from benchmarks.disk.workload import LIMIT_S, new_keys
from paxos_ray.machines.actors.schema.answers import LoadedActor, Owner
from paxos_ray.machines.actors.schema.keys import SLOTS, encode_key, slot_of
from paxos_ray.machines.actors.schema.rows import SlotCommit, StateRow, plain
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, RunPage, RunRecord, RunRow

_BATCH_BYTES = 2_000_000
_MAX_BATCH = 500
_MAX_REFUSALS = 600
_RETRY_DELAY_S = 0.1


class RunCopier:
    """Copies the most recently completed run, with a new actor for each copy.

    The copier uses up the hosts' commit numbers. It therefore skips slots in which the hosts have
    already committed, and the hosts must reclaim the other slots afterward.
    """

    def __init__(self, island: paxos_ray.Island) -> None:
        self._client = island._client  # noqa: SLF001 - commits have no public method
        (latest,) = self._ask("runs", [COMPLETED], 1 << 62, 1)
        run = RunRecord._make(self._ask("run", *latest[:2], True))
        (loaded,) = self._ask("fetch", [("state", run.key)])
        journal = RunPage.parse(self._ask("run_page", run.key, run.id, False, 0))
        assert len(journal.rows) == run.entries
        self._run = run
        self._actor = None if loaded is None else LoadedActor(*loaded)
        self._entries = tuple(journal.rows)
        self._batch = min(_MAX_BATCH, _BATCH_BYTES // journal.size)
        self._commits: Counter[tuple[int, int]] = Counter()  # by slot and epoch

    def add(self, count: int) -> None:
        """Add this many copies."""
        refusals = 0
        while count:
            added = self._add_batch(min(count, self._batch))
            count -= added
            if not added:  # the hosts are still claiming their slots
                refusals += 1
                if refusals > _MAX_REFUSALS:
                    raise RuntimeError("the store rejected the copied runs")
                sleep(_RETRY_DELAY_S)

    def _add_batch(self, count: int) -> int:
        """Send a batch of copies and return how many the store accepted."""
        epochs = self._ask("fetch", [("epoch", slot) for slot in range(SLOTS)])
        owners = list(map(Owner._make, epochs))
        by_host: dict[str, list[str]] = defaultdict(list)
        for key in map(encode_key, new_keys(count)):
            by_host[owners[slot_of(key)].host].append(key)
        by_host.pop("", None)
        return sum(self._commit(host, keys, owners) for host, keys in by_host.items())

    def _commit(self, host: str, keys: list[str], owners: list[Owner]) -> int:
        run, actor = self._run, self._actor
        epochs = {slot: owners[slot].epoch for slot in map(slot_of, keys)}
        slots = [SlotCommit(*each, self._commits[each] + 1) for each in epochs.items()]
        states = [StateRow(slot_of(key), key, *actor[:3]) for key in keys] if actor else []
        ended = RunRow(0, "", "", run.method, COMPLETED, reply=run.payload, steps=run.steps)
        runs = [
            ended._replace(slot=slot_of(key), key=key, id=self._new_id(), entries=self._journal())
            for key in keys
        ]
        commit: tuple[Any, ...] = host, plain(slots), plain(states), [], [], [], [], [], []
        arguments: tuple[Any, ...] = commit, [], [each.plain() for each in runs]
        operation = "accounts", "actors.commit_with_items", arguments
        accepted, *_ = self._client.write(operation).result(LIMIT_S)
        self._commits.update((slot, epochs[slot]) for slot in accepted)
        return sum(slot_of(key) in accepted for key in keys)

    def _new_id(self) -> str:
        return token_hex(len(self._run.id) // 2)

    def _journal(self) -> tuple[bytes, ...]:
        """Return fresh copies of the entries, because pickle deduplicates identical objects."""
        return tuple(bytes(memoryview(entry)) for entry in self._entries)

    def _ask(self, method: str, *arguments: Any) -> Any:
        return self._client.read(("accounts", f"actors.{method}", arguments)).result(LIMIT_S)
