"""Deletes the packs that a citizen's state has freed, without the usual grace period.

An actor that rewrites its arrays can replace gigabytes within that period. A freed pack is never
referenced again (see `machines.actors.turns.items`), so only an earlier state can need it: one that
this citizen might restart from, one that a backup is copying, or one that starts an archive. Packs
that this module misses expire like any other large value.
"""

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.value_store import LargeValues
from paxos_ray.core import Position
from paxos_ray.machines.actors.runs.values import BACKUPS, MAX_FREED, PACKS, REFERENCES_MAP
from paxos_ray.machines.standard.map import Map
from paxos_ray.retry import Deadline

_POLL_INTERVAL_S: Final = 0.02
_BLOCKED_INTERVAL_S: Final = 0.5
_LINGER_S: Final = 2.0  # more packs usually follow


class FreedPacks:
    """Deletes freed packs from `store`, in a thread that runs only while there are any.

    `is_needed` is called with the citizen's lock held. It returns whether the citizen's file or the
    archive still depends on the state before a position.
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
