"""A Legislator's read-only properties, for runtimes, checkers and debugging."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from paxos_ray.core.election import Proposer
from paxos_ray.core.government import Government
from paxos_ray.core.leader import Leader
from paxos_ray.core.log import Log
from paxos_ray.core.messages import Inspection, Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.core.state import State

_LONG_LOG_SHARE = 0.25
"""The fraction of `log_bytes` at which the log is long enough to speed up replication."""


class LegislatorView:
    """A read-only view of a Legislator's state. Reading it has no side effects."""

    def __init__(self, state: State) -> None:
        self._state = state

    @property
    def id(self) -> str:
        """This citizen's ID."""
        return self._state.id

    @property
    def government(self) -> Government | None:
        """The committed government, or None until this citizen has been added to the island."""
        return self._state.government if self._state.arrived else None

    @property
    def citizens(self) -> Mapping[str, Mapping[str, Any]]:
        """Each citizen's properties by ID, according to the committed government."""
        government = self.government
        if government is None:
            return MappingProxyType({})
        return MappingProxyType(
            {id: MappingProxyType(c.properties) for id, c in government.citizens.items()}
        )

    @property
    def leader(self) -> str | None:
        """The leader's ID, as far as this citizen knows."""
        government = self.government
        return None if government is None else government.leader

    @property
    def collapsed(self) -> bool:
        """Whether this citizen has no reachable leader and is running for election."""
        return isinstance(self._state.role, Proposer)

    @property
    def hurries(self) -> bool:
        """Whether the next pulse should be sent without delay.

        True when the log is approaching its limit and a replication target is missing more entries
        than one pulse can carry.
        """
        state = self._state
        if state.government is None or state.log.weight < _LONG_LOG_SHARE * state.limits.log_bytes:
            return False
        return any(contact.needs_more and not contact.failing for contact in state.census.targets)

    @property
    def log(self) -> Log:
        """The committed entries, starting at the trim point."""
        return self._state.log

    @property
    def top(self) -> Position | None:
        """The position of the last committed entry, or None."""
        return None if self._state.government is None else self._state.log.top

    @property
    def minimum(self) -> Position:
        """The trim point, below which entries are deleted.

        All citizens have committed the log up to this position.
        """
        return self._state.minimum

    @property
    def promised(self) -> Ballot:
        """The highest ballot promised. Nothing is accepted at a lower one."""
        return self._state.promised

    @property
    def register(self) -> Register | None:
        """The entries accepted beyond the committed log."""
        return self._state.register

    @property
    def stored_top(self) -> Position | None:
        """The end of the log on disk, or None without a disk. See `Legislator.stored`."""
        return self._state.stored

    @property
    def stateful(self) -> bool:
        """Whether this citizen has the application state."""
        return self._state.stateful

    @property
    def donor(self) -> str | None:
        """The citizen to request a snapshot from, or None if this one has the state.

        The first choice is the citizen that replicates the log to this one, provided that it has
        the state. The choice rotates every `timeout`.
        """
        state = self._state
        if state.stateful or state.government is None:
            return None
        government = state.government
        if not state.arrived:
            return state.patron
        donors = [
            id
            for id in (*government.parliament, *government.constituents)
            if id in government.acclimated and id != state.id and id not in state.dead
        ]
        donors.sort(key=lambda id: id != state.patron)
        if not donors:
            return None
        return donors[(state.now - state.stateless_since) // state.limits.timeout % len(donors)]

    def log_time(self, now: int) -> int | None:
        """Return the stamp an entry would get at `now`, or None if this is not the leader."""
        role = self._state.role
        return role.log_time(now) if isinstance(role, Leader) else None

    def inspect(self) -> Inspection:
        """Return a summary of this citizen's state, for checkers and debugging."""
        state = self._state
        leader = state.role if isinstance(state.role, Leader) else None
        first = state.log.first
        return Inspection(
            id=state.id,
            role="exiled" if state.exiled else state.role.name,
            republic=state.republic,
            cookie=state.cookie,
            top=self.top,
            start=None if first is None else first.position,
            minimum=state.minimum,
            promised=state.promised,
            register=state.register,
            government=self.government,
            stateful=state.stateful,
            exiled=state.exiled,
            queued=0 if leader is None else len(leader.queue),
            heft=state.log.heft,
            details={
                "givings": tuple(state.flights),
                "seen": state.highest_number,
                "queue_weight": 0 if leader is None else leader.queued,
                "log_weight": state.log.weight,
            },
        )
