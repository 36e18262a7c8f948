"""The follower role: forwards the log and starts an election if the leader goes silent.

All roles handle requests the same way. See `request_handlers.py`.
"""

from typing import override

from paxos_ray.core.dissemination import Dissemination
from paxos_ray.core.messages import Pulse
from paxos_ray.core.state import State


class Follower(Dissemination):
    """Follows the leader and replicates the log to its own targets."""

    name = "recorder"  # programs read this value from `Inspection.role`

    def __init__(self, state: State, successor: str | None = None) -> None:
        super().__init__(state)
        self.successor = successor  # the new leader, if this citizen was the previous one
        self._heard_at = state.now
        self.stand_at = state.now + state.timeout_ms

    @override
    def heard(self) -> None:
        """Reset the election timer to a full `timeout`."""
        state = self.state
        state.patience.succeeded(state.now - self._heard_at - state.limits.ping, state.now)
        self._heard_at = state.now
        self.stand_at = state.now + state.timeout_ms

    @override
    def superseded(self) -> None:
        """Give the candidate that this citizen promised at least two more ping intervals."""
        self.stand_at = max(self.stand_at, self.state.now + 2 * self.state.election_ping_ms)

    def may_stand(self) -> bool:
        """Return whether this citizen is allowed to start an election.

        It must be in the majority of either the committed government or a government it has
        accepted.
        """
        state = self.state
        return state.active and (
            state.id in state.census.government.majority
            or any(state.id in government.majority for government in state.pending())
        )

    @override
    def unreachable(self, id: str) -> None:
        """Start an election if `id` is the citizen that this one is following.

        That citizen is the writer of the accepted entries or, if there are none, the leader.
        Majority members stagger their attempts.
        """
        state, government = self.state, self.state.census.government
        ballot = government.ballot if state.register is None else state.register.ballot
        # If a higher ballot has since been promised, another candidate is already running.
        if id == ballot.id and state.promised <= ballot and self.may_stand():
            candidates = [member for member in government.majority if member != id]
            rank = candidates.index(state.id) if state.id in candidates else len(candidates)
            state.succession.collapse(rank * state.limits.ping)

    @override
    def outbox(self) -> Pulse | None:
        """Return the next pulse.

        After a handover, the first pulse goes to the new leader, which may not know yet that it is
        the leader.
        """
        if self.successor is None:
            return super().outbox()
        contact = self.state.census.contact(self.successor, self.state.now)
        self.successor = None
        return self.replicate([contact])

    @override
    def tick(self) -> None:
        """Start an election if the election timer has expired."""
        if self.stand_at <= self.state.now and self.may_stand():
            self.state.patience.failed(self.state.now)
            self.state.succession.collapse(0)

    @override
    def wakeup(self) -> int | None:
        """Return the time of the next replication pulse or election timeout."""
        if self.successor is not None:
            return self.state.now
        soonest = super().wakeup()
        if self.may_stand() and (soonest is None or self.stand_at < soonest):
            return self.stand_at
        return soonest
