"""Reads the runs and pending calls that a check needs, while their hosts keep changing them.

A single `fetch` returns a consistent snapshot of a run's journal and its actor's state. Later reads
(of a long journal, collections or large values) are consistent with that snapshot as long as the
state and the first journal entry are unchanged. A journal is append-only until its run finishes,
continues as new or is migrated.
"""

import pickle
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.packed_items import PackReader
from paxos_ray.durable.data.protocol import BARRIER, DELETE, Placeholder
from paxos_ray.durable.workflows.client.request_names import user_name
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.actors.schema.answers import LoadedActor, MailPage, Owner, TimerCall
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.keys import SLOTS, encode_key, slot_of
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    ENDED,
    FOR_RUNS,
    SIGNAL_RUN,
    UNKNOWN_RUN,
    RunPage,
)
from paxos_ray.machines.errors import UnknownRun

if TYPE_CHECKING:
    from paxos_ray.machines.actors.schema.fetch_requests import FetchRequest


@dataclass(slots=True)
class StoredRun:
    """A run's `journal` and `actor`, as read from the store.

    `key` is the actor's encoded key. `is_atomic` is true as long as everything read about the run
    comes from the same snapshot.
    """

    status: RunStatus
    key: str
    actor: LoadedActor
    journal: RunPage
    is_atomic: bool

    @property
    def has_ended(self) -> bool:
        """Whether the run has finished or no longer exists."""
        return self.journal.state in ENDED or self.journal == UNKNOWN_RUN

    @property
    def occupies_actor(self) -> bool:
        """Whether the run has a journal and the actor state that the journal starts from."""
        return self.actor.run == self.status.id


class StoredRuns:
    """Reads runs, using `ask` to query their group's store."""

    def __init__(self, client: Client, ask: StoreReader) -> None:
        self._packs = PackReader(client)
        self._ask = ask

    def read(self, statuses: Sequence[RunStatus]) -> Iterator[StoredRun]:
        """Read runs and the first pages of their journals, about 1 MiB per request."""
        keys = [encode_key(status.key) for status in statuses]
        epochs = self._epochs(sorted(set(map(slot_of, keys))))
        requests: list[FetchRequest] = []
        for key, status in zip(keys, statuses, strict=True):
            requests.append(("state and failure", key))
            requests.append(("journal and version", key, epochs[slot_of(key)], status.id, 0))
        done = 0
        while done < len(statuses):
            answers = self._ask(Store.fetch, requests[2 * done :])
            if len(answers) == 1:  # a large state left no space for its journal
                answers = [*answers, None]
            # If the last state came without its journal, it is read again.
            for actor, journal in zip(answers[::2], answers[1::2], strict=False):
                status = statuses[done]
                key = keys[done]
                is_atomic = journal is not None  # also None if the slot has moved
                page = RunPage.parse(journal) if is_atomic else self._page(key, status.id, 0)
                yield StoredRun(status, key, LoadedActor(*actor or ()), page, is_atomic)
                done += 1

    def complete(self, run: StoredRun) -> None:
        """Read the rest of a run's journal."""
        rows = list(run.journal.rows)
        while len(rows) < run.journal.total:
            run.is_atomic = False
            page = self._page(run.key, run.status.id, len(rows))
            if not page.rows:  # the run continued as new or was deleted
                break
            rows += page.rows
        run.journal = run.journal._replace(rows=rows)

    def actor(self, key: str) -> LoadedActor:
        """Read an actor by its encoded key."""
        (actor,) = self._ask(Store.fetch, [("state and failure", key)])
        return LoadedActor(*actor or ())

    def items_of(self, key: str, request: PageRequest) -> ItemsPage:
        """Read a page from one of an actor's collections."""
        return self._packs.stored_page(self._ask, key, request)

    def items(self, run: StoredRun, request: PageRequest) -> ItemsPage:
        """Read a page from a collection that belongs to a run's actor."""
        run.is_atomic = False
        return self.items_of(run.key, request)

    def changed(self, run: StoredRun) -> StoredRun | None:
        """Return a fresh copy of the run if earlier reads may be inconsistent, else None."""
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


class StoredCall(NamedTuple):
    """A pending call to an actor.

    Attributes:
        key: The actor's encoded key.
        timer: The name of the call's timer, if any.
        id: The message or run ID. Empty if the call is not due yet.
        signal: The name of the signal, if the call is one. Signals have no method.
    """

    key: str
    method: str
    payload: bytes
    timer: str
    id: str = ""
    signal: str | None = None


def stored_calls(ask: StoreReader) -> Iterator[StoredCall]:
    """Yield all pending calls, using `ask` to query the store.

    These are timers and messages, including the messages that start or signal runs.

    Timers are read first, because a timer turns into a message.
    """
    for calls in (_timers(ask), _messages(ask)):
        for call in calls:
            if call.method == SIGNAL_RUN:
                name, payload = pickle.loads(call.payload)
                yield call._replace(method="", payload=payload, signal=user_name(name))
            elif call.method == BARRIER:
                kept = Placeholder.unpack(call.payload).call
                if kept is not None and kept.method != DELETE:
                    yield call._replace(method=kept.method, payload=kept.payload)
            elif call.method not in ("", *FOR_RUNS):
                # The excluded messages do not call a method of the class.
                yield call


def _timers(ask: StoreReader) -> Iterator[StoredCall]:
    for is_wall_time in (False, True):
        start = "", 0
        while page := ask(Store.timer_calls, is_wall_time, *start):
            for timer in map(parser_of(TimerCall), page):
                yield StoredCall(timer.key, timer.method, timer.payload, timer.name)
                start = timer.key, timer.id + 1


def _messages(ask: StoreReader) -> Iterator[StoredCall]:
    unread = dict.fromkeys(range(SLOTS), 0)  # the last message number read from each slot
    while unread:
        answers = ask(Store.fetch, [("mail", slot, after) for slot, after in unread.items()])
        for slot, page in zip(list(unread), map(MailPage.parse, answers), strict=False):
            for number, mail in page.messages.items():
                yield StoredCall(mail.key, mail.method, mail.payload, mail.timer_name, mail.id)
                unread[slot] = number
            if page.last_message is not None:
                del unread[slot]
