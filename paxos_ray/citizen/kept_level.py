"""Keeps an island at its feature level, so that an upgrade can still be rolled back.

A coordinator raises the level as soon as every citizen offers a higher one, and Ray may restart the
coordinator on an earlier release at any time. The citizens therefore keep the level themselves, by
offering no higher one. A single citizen that does so is enough.

A new citizen must know the kept level before its first introduction, so Ray's key-value store has
the authoritative copy. A stored citizen also writes the level to its file, as part of its settings,
and uses that copy if the cluster has none. An outdated copy has no effect on a citizen whose state
has a higher level. A newcomer has no state yet, so `renew` clears the cluster's copy if outdated.
`island.level_keeping` decides when a level is kept.

A citizen also offers no higher level while stored code needs another Python. See `python_needs`.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from paxos_ray.machines.level import LEVEL, OLDEST_SERVED

if TYPE_CHECKING:
    from paxos_ray.citizen.state import CitizenState
    from paxos_ray.storage.disk import Disk


def kept_level(state: CitizenState) -> int:
    """Return the level that this citizen keeps the island at, or 0. Call with the lock held."""
    kept = state.settings.kept_level and max(state.settings.kept_level, OLDEST_SERVED)
    return kept if state.applied_log.replica.level <= kept else 0


def offered_level(state: CitizenState) -> int:
    """Return the level that the island may be raised to. Call with the lock held."""
    replica = state.applied_log.replica
    needs = state.python_needs
    needs.look(replica)
    if needs.found or needs.is_searching:
        return max(replica.level, OLDEST_SERVED)
    return min(kept_level(state) or LEVEL, LEVEL)


def keep_level(state: CitizenState, disk: Disk | None, level: int) -> None:
    """Keep the island at `level`, or stop that if it is 0."""
    with state.lock:
        state.settings = replace(state.settings, kept_level=level)
        if disk is not None:
            disk.store_options(state.settings, state.target)
