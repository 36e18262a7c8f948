"""Transitions between the leader, follower and candidate roles."""

from paxos_ray.core.election import Proposer
from paxos_ray.core.follower import Follower
from paxos_ray.core.leader import Leader
from paxos_ray.core.state import State


class RoleSwitch:
    """Switches a citizen's role. Replies to the old role's pulses are ignored."""

    def __init__(self, state: State) -> None:
        self._state = state

    def installed(self) -> None:
        """Follow or lead a newly committed government.

        This citizen leads if it is the government's leader and has not promised another ballot
        since.
        """
        state, role = self._state, self._state.role
        government = state.census.government
        state.drop_flights()
        if government.leader != state.id or not state.active:
            handed_over = isinstance(role, Leader) and not state.exiled
            state.become(Follower(state, successor=government.leader if handed_over else None))
        elif state.promised != government.ballot:
            self.collapse()
        elif isinstance(role, Leader):
            role.lead()
        else:
            state.become(Leader(state))

    def collapse(self, delay: int | None = None) -> None:
        """Start an election after `delay` ms. By default, the delay is random."""
        if delay is None:
            timeout = self._state.timeout_ms
            delay = self._state.random.randint(timeout // 2, timeout)
        self._state.become(Proposer(self._state, delay))
