"""Reconciles a citizen's large values with those that its state refers to.

See `value_store` for how they are stored.
"""

import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.value_store import LargeValues
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard.map import Map
from paxos_ray.storage.large_values import ValueFiles, folder_of
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content

_SCRUB_PAUSE_FACTOR = 20
"""The pause after a scrub, as a multiple of its duration, up to `_MAX_SCRUB_PAUSE_S` seconds."""

_MAX_SCRUB_PAUSE_S = 600.0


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
