"""The network between simulated clients and citizens, in virtual time."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from paxos_ray.core.position import Position
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.random_world import RandomWorld

type OnOutcome = Callable[[SimulatedCitizen, Position | None], None]
"""Called with the reporting citizen and a ticket's outcome.

The outcome is a position, or None for "retry".
"""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """The behavior of a schedule's clients and their network. Rates are probabilities."""

    clients: int
    counters: int
    loss_rate: float
    duplicate_rate: float
    repeat_rate: float  # a request is accompanied by an older one from any client
    delay_ms: int
    lifetime_ms: int  # session lifetime
    patience_ms: int  # later results are not recorded, because the caller has given up
    retry_ms: int  # an unanswered call is retried after this long
    keepalives: bool  # whether idle clients keep their sessions open


def draw_profile(seed: int, plan: SchedulePlan) -> ClientProfile:
    """Generate the client profile for a seed."""
    random = Random(f"workload {seed}")
    pick, timeout, ping = random.choice, plan.settings.timeout, plan.settings.ping
    return ClientProfile(
        clients=pick((2, 3, 5)),
        counters=pick((1, 1, 2)),
        loss_rate=pick((0.0, 0.02, 0.1)),
        duplicate_rate=pick((0.0, 0.05, 0.2)),
        delay_ms=pick((1, ping // 4, ping)),
        lifetime_ms=pick((1, 4, 12, 50)) * timeout,
        patience_ms=pick((3, 10, 40)) * timeout,
        retry_ms=pick((1, 2)) * timeout,
        repeat_rate=pick((0.0, 0.1, 0.3)),
        keepalives=pick((True, False)),
    )


class ClientNetwork:
    """Carries requests and responses between clients and citizens.

    The network is `faulty` until the island is healed: it loses, duplicates and delays messages,
    and redelivers old batches. Citizens therefore see more disorder than a client would cause.
    """

    def __init__(self, world: RandomWorld, profile: ClientProfile, random: Random) -> None:
        self.faulty = True
        self._world = world
        self._profile = profile
        self._random = random
        self._carried: list[bytes] = []  # the bodies of all writes so far
        # Both are keyed by citizen ordinal and ticket number.
        self._callbacks: dict[tuple[int, int], OnOutcome] = {}
        self._early_outcomes: dict[tuple[int, int], Position | None] = {}  # known immediately

    def believed_leader(self) -> SimulatedCitizen | None:
        """Pick a request's target: usually the newest leader, sometimes the oldest."""
        leaders = self._world.leaders()
        if not leaders:
            return None
        return leaders[-1] if not self.faulty or self._random.random() < 0.8 else leaders[0]

    def send(self, action: Callable[..., object], *arguments: Any) -> None:
        """Call `action(*arguments)` after a short delay. Faults may drop or duplicate it."""
        drawn, profile = self._random.random(), self._profile
        copies = 1
        if self.faulty:
            copies = 0 if drawn < profile.loss_rate else 1 + (drawn > 1 - profile.duplicate_rate)
        for _ in range(copies):
            late = self.faulty and self._random.random() < 0.05
            max_delay_ms = profile.delay_ms * (40 if late else 1)
            delay_ms = 1 + int(self._random.random() * max_delay_ms)
            self._world.clock.after(delay_ms, action, *arguments)

    def write(
        self, citizen: SimulatedCitizen, body: bytes, on_outcome: OnOutcome | None = None
    ) -> None:
        """Send an entry for `citizen` to propose."""
        self.send(self._propose, citizen, body, on_outcome)
        self._carried.append(body)
        if self.faulty and self._random.random() < self._profile.repeat_rate:
            self.send(self._propose, citizen, self._random.choice(self._carried), None)

    def read(self, citizen: SimulatedCitizen, floor: Position, on_outcome: OnOutcome) -> None:
        """Have `citizen` confirm that it leads, if it is running. See `World.confirm`."""
        if citizen.alive and not citizen.paused:
            self._await(citizen, self._world.confirm(citizen, floor).ticket, on_outcome)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Forward a ticket outcome that `citizen` reported."""
        key = (citizen.ordinal, ticket.number)
        on_outcome = self._callbacks.pop(key, None)
        if on_outcome is not None:
            on_outcome(citizen, position)
        else:
            self._early_outcomes[key] = position

    def _propose(
        self, citizen: SimulatedCitizen, body: bytes, on_outcome: OnOutcome | None
    ) -> None:
        if citizen.alive and not citizen.paused:
            ticket = self._world.enqueue(citizen, body).ticket
            if on_outcome is not None:
                self._await(citizen, ticket, on_outcome)

    def _await(self, citizen: SimulatedCitizen, ticket: int | None, on_outcome: OnOutcome) -> None:
        if ticket is None:
            on_outcome(citizen, None)
            return
        key = (citizen.ordinal, ticket)
        if key in self._early_outcomes:
            on_outcome(citizen, self._early_outcomes.pop(key))
        else:
            self._callbacks[key] = on_outcome
