"""Reconciles a citizen's large values with those that its state refers to.

See `value_store` for how they are stored.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.value_store import LargeValues
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.runs.values import BACKUPS, MAX_FREED, PACKS, REFERENCES_MAP
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.map import Map
from paxos_ray.retry import Deadline
from paxos_ray.storage.large_values import ValueFiles, folder_of
from paxos_ray.wire.large_values import Content, by_content

_SCRUB_PAUSE_FACTOR = 20
"""The pause after a scrub, as a multiple of its duration, up to `_MAX_SCRUB_PAUSE_S` seconds."""

_MAX_SCRUB_PAUSE_S = 600.0

_POLL_INTERVAL_S: Final = 0.02
_BLOCKED_INTERVAL_S: Final = 0.5
_LINGER_S: Final = 2.0  # more packs usually follow


class ValueService:
    """A citizen's large values, stored next to `file` or, without one, in Ray's object store."""

    def __init__(self, state: CitizenState, file: Path | None) -> None:
        if file is None:
            from paxos_ray.citizen.object_store import ObjectStore

            self.store = LargeValues(ObjectStore())
        else:
            self.store = LargeValues(ValueFiles(folder_of(file), state.settings.storage_sync))
        self._state = state
        self._scrub_lock = threading.Lock()
        self._references: Pages[str, Any] | None = None

    def note_references(self) -> Pages[str, Any] | None:
        """Return the result of `copy_references`. The caller must hold the citizen's lock.

        After an outdated state is dropped, this returns the previous result so that the values are
        not deleted.
        """
        replica = self._state.applied_log.replica
        if replica.applied != NOTHING:
            self._references = copy_references(replica)
        return self._references

    def referenced(self) -> dict[Content, list[str]]:
        """Return the values that the state refers to, each with its keys in `REFERENCES_MAP`."""
        with self._state.lock:
            rows = self.note_references()
        return by_content(references_in(rows))

    def delete_leftovers(self, references_at_start: Pages[str, Any] | None) -> None:
        """Delete values that were unreferenced at process start and have not been used since.

        See `LargeValues.expire_inherited`.
        """
        contents = by_content(references_in(references_at_start))
        self.store.expire_inherited({content.id for content in contents})
        self.store.lacking(self.referenced())

    def delete_unreferenced(self) -> None:
        """Delete all unreferenced values, even recently used ones.

        This is safe only if the island has no clients left, since a client sends a value before its
        reference.
        """
        self.store.expire_all()
        self.store.lacking(self.referenced())

    def report_lacking(
        self, limit: int
    ) -> tuple[int, Sequence[tuple[Any, ...]], Sequence[Sequence[str]]]:
        """Report the large values that this citizen is missing.

        Returns the number of referenced values, up to `limit` missing values, and the keys of each.
        Also deletes unused values (see `LargeValues.lacking`) and, on a voter, checks for corrupt
        copies in the background.
        """
        state = self._state
        with state.lock:
            rows = self.note_references()
            government = state.legislator.government
        keys = by_content(references_in(rows))
        lacking = self.store.lacking(keys)[:limit]
        votes = government is not None and state.identity.id in government.parliament
        if keys and votes and self._scrub_lock.acquire(blocking=False):
            state.background.start("value scrub", partial(self._scrub, list(keys)))
        return len(keys), list(map(tuple, lacking)), [keys[content] for content in lacking]

    def _scrub(self, contents: list[Content]) -> None:
        began = time.monotonic()
        try:
            self.store.scrub(contents)
            time.sleep(min(_MAX_SCRUB_PAUSE_S, _SCRUB_PAUSE_FACTOR * (time.monotonic() - began)))
        finally:
            self._scrub_lock.release()


def copy_references(replica: Replica) -> Pages[str, Any] | None:
    """Copy the entries of `REFERENCES_MAP`. The caller must hold the citizen's lock."""
    references = replica.standard(REFERENCES_MAP, Map)
    return None if references is None else references.rows()


def references_in(rows: Pages[str, Any] | None) -> Iterator[tuple[str, Any]]:
    """Iterate over the keys and values in a result of `copy_references`."""
    return ((key, row[0]) for key, row in (() if rows is None else rows.items()))


class FreedPacks:
    """Deletes the packs that a citizen's state has freed, without the usual grace period.

    An actor that rewrites its arrays can replace gigabytes within that period. A freed pack is
    never referenced again (see `machines.actors.turns.items`), so only an earlier state can need
    it: one that this citizen might restart from, one that a backup is copying, or one that starts
    an archive. Packs that this module misses expire like any other large value.

    Its thread runs only while there are freed packs. `is_needed` is called with the lock held, and
    returns whether the citizen's file or the archive still depends on the state before a position.
    """

    def __init__(
        self, state: CitizenState, store: LargeValues, is_needed: Callable[[Position], bool]
    ) -> None:
        self._state = state
        self._store = store
        self._is_needed = is_needed
        self._waiting: deque[tuple[Position, str]] = deque(maxlen=MAX_FREED)
        self._is_running = False
        self._is_stopped = False

    def start_if_due(self) -> None:
        """Start the thread if there is work for it. The caller must hold the citizen's lock."""
        if not self._is_running and self._state.applied_log.replica.freed_packs:
            with suppress(RuntimeError):  # no thread can start now; the next entry tries again
                self._state.background.start("freed packs", self._run)
                self._is_running = True

    def stop(self) -> None:
        """Start no more deletions."""
        self._is_stopped = True

    def _run(self) -> None:
        try:
            linger = Deadline(_LINGER_S)
            while (self._waiting or not linger.expired) and not self._has_ended:
                with self._state.lock:
                    digests = self._take_due()
                for digest in digests:
                    self._store.delete(digest)
                    linger = Deadline(_LINGER_S)
                time.sleep(_BLOCKED_INTERVAL_S if linger.expired else _POLL_INTERVAL_S)
        finally:
            self._is_running = False

    @property
    def _has_ended(self) -> bool:
        return self._is_stopped or self._state.has_ended

    def _take_due(self) -> list[str]:
        replica = self._state.applied_log.replica
        while replica.freed_packs:
            self._waiting.append((replica.applied, replica.freed_packs.popleft()))
        references = replica.standard(REFERENCES_MAP, Map)
        if references is None or references.count(BACKUPS):
            return []
        due = []
        while self._waiting and not self._is_needed(self._waiting[0][0]):
            _, digest = self._waiting.popleft()
            if not references.contains(PACKS + digest):  # another state may have been installed
                due.append(digest)
        return due
