"""Tracks the stored replies that may contain an erased actor's data.

A reply stays in the state until its caller confirms it, and it records only its actor's slot. A
scrub is therefore complete only if it starts after all of that slot's earlier replies are gone.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from paxos_ray.citizen.scrubbing.files import Blocked
from paxos_ray.citizen.state import CitizenState
from paxos_ray.core.log import NOTHING
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.callers import ActorCallers, ReplyKey
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.storage.scrub_record import ScrubRecord


class ReplyWatch:
    """Watches the stored replies in a newly loaded state.

    Hold the citizen's lock to create it, but not to call its methods, which can raise `Blocked`.
    """

    def __init__(self, state: CitizenState, record: ScrubRecord) -> None:
        self._state = state
        # Snapshots do not record which slots had erasures.
        self._loaded_erasure = state.applied_log.replica.erased_at or NOTHING
        if not record.is_presumed:
            self._loaded_erasure = max(self._loaded_erasure, record.erased)
        self._noted_erasure = NOTHING
        self._replies: list[tuple[str, ReplyKey]] = []  # (group, key) pairs

    def note(self, target: ScrubRecord) -> None:
        """Record the currently stored replies, once per erasure."""
        if target.is_presumed or target.erased <= self._noted_erasure:
            return
        erased_after = target.scrubbed if target.scrubbed >= self._loaded_erasure else None
        with self._state.lock:
            kinds = self._state.applied_log.replica.objects()
        replies: list[tuple[str, ReplyKey]] = []
        for group in (name for name, kind in kinds.items() if kind == ActorStore.kind):
            with self._callers_of(group) as callers:
                ids = [] if callers is None else callers.ids()
            for id in ids:
                with self._callers_of(group) as callers:
                    if callers is not None:
                        replies += [(group, key) for key in callers.data_keys(id, erased_after)]
        self._replies = replies
        self._noted_erasure = target.erased

    def problem(self, target: ScrubRecord) -> str | None:
        """Describe a recorded reply that is still stored, or return None if there is none."""
        self.note(target)
        while self._replies:
            group, key = self._replies[-1]
            with self._callers_of(group) as callers:
                if callers is not None and callers.has_replies(key):
                    return (
                        f"a process has not confirmed its replies from {group!r}. Start that "
                        "group's hosts, or restart the processes that called it"
                    )
            self._replies.pop()
        return None

    @contextmanager
    def _callers_of(self, group: str) -> Iterator[ActorCallers | None]:
        with self._state.lock:
            if not self._state.legislator.stateful:
                raise Blocked("it is waiting for a copy of the state")
            store = self._state.applied_log.replica.standard(group, ActorStore)
            try:
                yield None if store is None else store.callers
            except UnreadableState:
                raise Blocked("its state file cannot be read") from None
