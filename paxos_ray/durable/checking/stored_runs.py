"""Reads what a replay needs of runs, while their hosts go on changing them.

One `fetch` has a run's journal and its actor's state as they were at one moment. Further reads, of
a long journal, of collections or of large values, fit these as long as the run keeps that state and
its first entry. Until it ends, continues or is migrated, its journal only grows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.actors.schema.answers import LoadedActor, Owner
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from paxos_ray.machines.actors.schema.run_rows import ENDED, UNKNOWN_RUN, RunPage
from paxos_ray.machines.errors import UnknownRun


@dataclass(slots=True)
class StoredRun:
    """The `journal` of a run, and its `actor`, whose encoded key is `key`. It `is_atomic` while all
    that the store has said of it is from one moment."""

    status: RunStatus
    key: str
    actor: LoadedActor
    journal: RunPage
    is_atomic: bool

    @property
    def has_ended(self) -> bool:
        """Whether the run has ended, or is gone."""
        return self.journal.state in ENDED or self.journal == UNKNOWN_RUN

    @property
    def occupies_actor(self) -> bool:
        """Whether the run has a journal, and the state with which that begins."""
        return self.actor.run == self.status.id


class StoredRuns:
    """`ask` sends a query to the store of a group."""

    def __init__(self, ask: StoreReader) -> None:
        self._ask = ask

    def read(self, statuses: Sequence[RunStatus]) -> Iterator[StoredRun]:
        """Read these runs, with the first pages of their journals. Each read has about 1 MiB."""
        keys = [encode_key(status.key) for status in statuses]
        epochs = self._epochs(sorted(set(map(slot_of, keys))))
        requests: list[tuple[Any, ...]] = []
        for key, status in zip(keys, statuses, strict=True):
            requests.append(("state and failure", key))
            requests.append(("journal and version", key, epochs[slot_of(key)], status.id, 0))
        done = 0
        while done < len(statuses):
            answers = self._ask(Store.fetch, requests[2 * done :])
            if len(answers) == 1:  # a large state has left no room for its journal
                answers = [*answers, None]
            # A last state without its journal is read again.
            for actor, journal in zip(answers[::2], answers[1::2], strict=False):
                status = statuses[done]
                key = keys[done]
                is_atomic = journal is not None  # None also if its slot has moved
                page = RunPage.parse(journal) if is_atomic else self._page(key, status.id, 0)
                yield StoredRun(status, key, LoadedActor(*actor or ()), page, is_atomic)
                done += 1

    def complete(self, run: StoredRun) -> None:
        """Read the rest of a run's journal."""
        rows = list(run.journal.rows)
        while len(rows) < run.journal.total:
            run.is_atomic = False
            page = self._page(run.key, run.status.id, len(rows))
            if not page.rows:  # it has continued, or was deleted
                break
            rows += page.rows
        run.journal = run.journal._replace(rows=rows)

    def actor(self, key: str) -> LoadedActor:
        """The actor with this encoded key."""
        (actor,) = self._ask(Store.fetch, [("state and failure", key)])
        return LoadedActor(*actor or ())

    def items_of(self, key: str, request: PageRequest) -> ItemsPage:
        """A page of a collection of that actor."""
        return ItemsPage.parse(self._ask(Store.items, key, tuple(request)))

    def items(self, run: StoredRun, request: PageRequest) -> ItemsPage:
        """A page of a collection of a run's actor."""
        run.is_atomic = False
        return self.items_of(run.key, request)

    def changed(self, run: StoredRun) -> StoredRun | None:
        """The run as it is now, if what was read of it may not fit together."""
        has_large_values = any(PLACEHOLDER in row for row in run.journal.rows)
        if run.is_atomic and not has_large_values:
            return None
        (now,) = self.read([run.status])
        is_same = now.actor == run.actor and now.journal.rows[:1] == run.journal.rows[:1]
        return None if is_same else now

    def _epochs(self, slots: list[int]) -> dict[int, int]:
        owners = self._ask(Store.fetch, [("epoch", slot) for slot in slots])
        return {slot: Owner(*owner).epoch for slot, owner in zip(slots, owners, strict=True)}

    def _page(self, key: str, id: str, start: int) -> RunPage:
        is_output = False
        try:
            return RunPage.parse(self._ask(Store.run_page, key, id, is_output, start))
        except UnknownRun:
            return UNKNOWN_RUN
