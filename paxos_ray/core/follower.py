"""The role of a follower: it replicates the log further, and runs for election if its leader is
silent. All roles answer requests in the same way, see `request_handlers.py`."""

from __future__ import annotations

from typing_extensions import override

from paxos_ray.core.dissemination import Dissemination
from paxos_ray.core.messages import Pulse
from paxos_ray.core.state import State


class Follower(Dissemination):
    """Follows the leader, and replicates the log to its own targets."""

    name = "recorder"  # shown as `Inspection.role`, where programs read it

    def __init__(self, state: State, successor: str | None = None) -> None:
        super().__init__(state)
        self.successor = successor  # the new leader, if this citizen led before it
        self._heard_at = state.now
        self.stand_at = state.now + state.timeout_ms

    @override
    def heard(self) -> None:
        """Give the leader another `timeout`."""
        state = self.state
        state.patience.succeeded(state.now - self._heard_at - state.limits.ping, state.now)
        self._heard_at = state.now
        self.stand_at = state.now + state.timeout_ms

    @override
    def superseded(self) -> None:
        """Wait at least two more pings for the candidate that was promised."""
        self.stand_at = max(self.stand_at, self.state.now + 2 * self.state.election_ping_ms)

    def may_stand(self) -> bool:
        """Whether this citizen is in the majority of the committed government, or of a government
        that it has accepted."""
        state = self.state
        return state.active and (
            state.id in state.census.government.majority
            or any(state.id in government.majority for government in state.pending())
        )

    @override
    def unreachable(self, id: str) -> None:
        """Run for election if `id` is the writer of the accepted entries or, without any, the
        leader. The members of the majority do so one after another."""
        state, government = self.state, self.state.census.government
        ballot = government.ballot if state.register is None else state.register.ballot
        # If a higher ballot has been promised since, a candidate is running already.
        if id == ballot.id and state.promised <= ballot and self.may_stand():
            candidates = [member for member in government.majority if member != id]
            rank = candidates.index(state.id) if state.id in candidates else len(candidates)
            state.succession.collapse(rank * state.limits.ping)

    @override
    def outbox(self) -> Pulse | None:
        """The next pulse. After a handover, the first one goes to the new leader, which may not
        know yet that it leads."""
        if self.successor is None:
            return super().outbox()
        contact = self.state.census.contact(self.successor, self.state.now)
        self.successor = None
        return self.replicate([contact])

    @override
    def tick(self) -> None:
        """Run for election if the leader has not been heard from for too long."""
        if self.stand_at <= self.state.now and self.may_stand():
            self.state.patience.failed(self.state.now)
            self.state.succession.collapse(0)

    @override
    def wakeup(self) -> int | None:
        """When to replicate next, or to run for election."""
        if self.successor is not None:
            return self.state.now
        soonest = super().wakeup()
        if self.may_stand() and (soonest is None or self.stand_at < soonest):
            return self.stand_at
        return soonest
