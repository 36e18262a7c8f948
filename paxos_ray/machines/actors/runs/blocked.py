"""Decides which runs wait for `max_runs`, and wakes waiters as capacity frees up.

A run that shares its parent's place under `max_runs` is a *guest*, and its *owner* is its nearest
ancestor in the same group. The limit does not block a guest while its owner has started and not
ended. A run remains a guest until it completes, is cancelled or is deleted, so the two runs can be
retried in either order.
"""

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Final

from paxos_ray.machines.actors.runs.island_services import wall_ms
from paxos_ray.machines.actors.runs.transitions import RunTransitions
from paxos_ray.machines.actors.schema.family_rows import PlaceOwner
from paxos_ray.machines.actors.schema.limit_rows import MAX_RUNS
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    FAILED,
    FINAL,
    OFFER,
    RESUME_RUN,
    RUNNING,
    RunKey,
    RunRecord,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.table import span

_WOKEN_PER_ENTRY: Final = 200


class BlockedRuns(RunTransitions):
    """`ActorRuns` mixin for admission."""

    def admit(self, context: Context, keys: Sequence[str]) -> None:
        """Admit these actors' runs that are waiting for `max_runs`, then their guests."""
        waiting = deque(keys)
        while waiting:
            if (run := self.blocked_run(waiting.popleft())) is not None:
                admitted = run._replace(state=RUNNING, note="", changed_ms=wall_ms(context))
                self._replace(context, run, admitted)
                self.send(context, run.key, run.id, RESUME_RUN)
                waiting += self._actors_of_guests(run)

    def share_place(self, context: Context, guest: RunRecord, owner: RunRecord) -> None:
        """Make a run a guest."""
        if guest.state not in FINAL:
            place = PlaceOwner(owner.key, owner.id, owner.number)
            self._tables.shared_places.put((guest.key, guest.id), place)
            if owner.state in BEGUN and guest.state != FAILED:
                self.admit(context, [guest.key])

    def shares_place(self, guest: RunKey) -> bool:
        """Return whether a run is the guest of an owner that currently holds a place."""
        owner = self._tables.shared_places.get(guest)
        return owner is not None and self._has_place(owner)

    def wake_waiting(self, context: Context) -> None:
        """Wake the next batch of runs and steps whose limits have capacity."""
        if not self._tables.fronts_per_limit:
            return
        for _ in range(_WOKEN_PER_ENTRY):
            first = self.admission.first(MAX_RUNS) if self.admission.is_ready(MAX_RUNS) else None
            if first is None:
                break
            key, _ = first.name
            self.admit(context, [key])
        for key, id, step in islice(self.requests.offer(), _WOKEN_PER_ENTRY):
            self.send(context, key, id, OFFER, step.encode(errors="surrogatepass"))

    def _must_wait(self, run: RunRecord) -> bool:
        """Return whether a run must wait for `max_runs`.

        A run that is ahead of a guest on the same actor also bypasses the limit.
        """
        return not (self._limit.may_begin(run) or self._has_guest(run.key))

    def _has_guest(self, key: str) -> bool:
        """Return whether one of an actor's runs can currently use an owner's place."""
        for guest, owner in self._tables.shared_places.items(*span(key)):
            if self._has_place(owner) and not self._has_failed(guest):
                return True
        return False

    def _has_place(self, owner: PlaceOwner) -> bool:
        found = self.get(owner.key, owner.id)
        return found is not None and found.number == owner.number and found.state in BEGUN

    def _actors_of_guests(self, owner: RunRecord) -> list[str]:
        guests = self._tables.guests_by_owner.items(*span(owner.number))
        return [key for _, (key, id) in guests if not self._has_failed((key, id))]

    def _has_failed(self, name: tuple[str, str]) -> bool:
        return self._runs[name].state == FAILED
