"""The interface that the components of `Turns` use to call back into it.

`Turns` imports its components, such as `Runs`, so they cannot import it. They receive it as a
`TurnControl` instead.
"""

from collections.abc import Callable
from typing import Protocol

from paxos_ray.durable.host.cache import ActorCache
from paxos_ray.durable.host.current_mail import CurrentMail
from paxos_ray.durable.host.handover import Handover
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.slots import Actor, Slot, Turn
from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.scheduler import Scheduler
from paxos_ray.durable.host.turns.turn_results import Outcome


class TurnControl(Protocol):
    """The subset of `Turns` that its components use. See `Turns` for details of each member."""

    now: float
    store: StoreClient
    code: HostedCode
    cache: ActorCache
    scheduler: Scheduler
    current_mail: CurrentMail
    handovers: dict[Slot, Handover]

    def enqueue(self, turn: Turn) -> None:
        """Add a turn to its actor's queue."""

    def advance(self, actor: Actor) -> None:
        """Resume an actor after a wait ends."""

    def load(self, actor: Actor, is_urgent: bool) -> None:
        """Read an actor's state."""

    def note_dequeued(self, turn: Turn) -> Turn:
        """Update the counts for a turn that was removed from its actor's queue."""

    def make_current(self, actor: Actor) -> Turn:
        """Make an actor's first queued turn its current turn."""

    def begin_activation(self, turn: Turn) -> bool:
        """Start an activation, unless it has to wait."""

    def abort(self, turn: Turn, outcome: Outcome) -> None:
        """End a turn that has left its queue."""

    def end(self, turn: Turn, outcome: Outcome) -> None:
        """Handle the outcome of a turn that is no longer running."""

    def discard(self, actor: Actor, outcome_of: Callable[[Turn], Outcome | None]) -> bool:
        """End turns that are still queued."""

    def record(self, turn: Turn, outcome: Outcome) -> None:
        """Add an outcome to the next commit."""

    def verify_ownership(self, slot: Slot) -> None:
        """Ask the host to verify that it still owns a slot."""
