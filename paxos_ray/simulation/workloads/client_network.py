"""The connection between customers and citizens, in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.simulation.schedules.plan import Plan
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.random_world import Island

Heard = Callable[[SimulatedCitizen, Position | None], None]
"""Called with the outcome of a ticket, and the citizen that has reported it."""


@dataclass(frozen=True, slots=True)
class Habits:
    """The behaviour of all customers of a schedule: probabilities, and times in ms."""

    customers: int
    counters: int
    lose: float
    double: float
    delay_ms: int
    lifetime_ms: int
    patience_ms: int  # how long a caller waits for its call
    again_ms: int  # after that time without an answer, all is sent again


def habits(seed: int, plan: Plan) -> Habits:
    """The habits that this seed chooses."""
    random = Random(f"workload {seed}")
    pick, timeout, ping = random.choice, plan.settings.timeout, plan.settings.ping
    return Habits(
        customers=pick((2, 3, 5)),
        counters=pick((1, 1, 2)),
        lose=pick((0.0, 0.02, 0.1)),
        double=pick((0.0, 0.05, 0.2)),
        delay_ms=pick((1, ping // 4, ping)),
        lifetime_ms=pick((4, 12, 50)) * timeout,
        patience_ms=pick((3, 10, 40)) * timeout,
        again_ms=pick((1, 2)) * timeout,
    )


class Post:
    """Carries messages between customers and citizens. It loses, duplicates and delays them while
    it is `faulty`, which is until the island is healed."""

    def __init__(self, island: Island, habits: Habits, random: Random) -> None:
        self.faulty = True
        self._island = island
        self._habits = habits
        self._random = random
        self._heard: dict[tuple[int, int], Heard] = {}  # by incarnation and ticket
        self._early: dict[tuple[int, int], Position | None] = {}  # outcomes known at once

    def send(self, action: Callable[..., object], *arguments: Any) -> None:
        """Call `action(*arguments)` a little later; if faulty, perhaps never or twice."""
        drawn = self._random.random()
        habits = self._habits
        copies = 1
        if self.faulty:
            copies = 0 if drawn < habits.lose else 2 if drawn > 1 - habits.double else 1
        for _ in range(copies):
            late = self.faulty and self._random.random() < 0.05
            most = habits.delay_ms * (40 if late else 1)
            self._island.agenda.after(1 + int(self._random.random() * most), action, *arguments)

    def write(self, who: SimulatedCitizen, body: bytes, heard: Heard) -> None:
        """Propose an entry at `who`, if it is running."""
        if who.alive and not who.paused:
            self._await(who, self._island.enqueue(who, body).ticket, heard)

    def read(self, who: SimulatedCitizen, floor: Position, heard: Heard) -> None:
        """Have `who` confirm that it leads, if it is running."""
        if who.alive and not who.paused:
            self._await(who, self._island.confirm(who, floor).ticket, heard)

    def _await(self, who: SimulatedCitizen, ticket: int | None, heard: Heard) -> None:
        if ticket is None:
            heard(who, None)
            return
        key = (who.ordinal, ticket)
        if key in self._early:
            heard(who, self._early.pop(key))
        else:
            self._heard[key] = heard

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """`who` has reported the outcome of a ticket."""
        key = (who.ordinal, ticket.number)
        heard = self._heard.pop(key, None)
        if heard is not None:
            heard(who, position)
        else:
            self._early[key] = position
