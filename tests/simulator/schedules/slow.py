"""Schedules with slow links and slow processes.

They stay slow after the faults end, and the island must still commit both large and small entries.
"""

from dataclasses import replace
from random import Random
from typing import override

from paxos_ray.core.log import heft
from paxos_ray.core.messages import Accept, Behind, Promised, Reply, Request, Write
from paxos_ray.core.patience import MAX_STRETCH, Patience
from paxos_ray.core.position import Position
from tests.simulator.schedules.plan import SchedulePlan, calm, draw
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.monitor import Violation

LARGE_BYTES = 20_000
"""The size of a large entry.

It is far below `STRETCH_BYTES`, so timeouts must adapt without that hint.
"""

PROGRESS_TIMEOUTS = 1_000
"""A write must be acknowledged within this many normal timeouts."""

SLOW_PROGRESS = "progress while slow"


class SlowSchedule(Schedule):
    """A schedule with slow links and processes.

    A large entry takes up to eight timeouts to cross a link. A process takes a tenth of a ping to
    send or receive a message, or up to 50 times as long.
    """

    _acknowledged_bytes = 0  # size of the latest acknowledged write

    @override
    def _draw_plan(self, seed: int) -> SchedulePlan:
        plan = draw(seed)
        settings = replace(
            plan.settings,
            max_stretch=MAX_STRETCH,
            batch_bytes=min(plan.settings.batch_bytes, LARGE_BYTES),
            catch_up_bytes=min(plan.settings.catch_up_bytes, LARGE_BYTES),
            acclimation=PROGRESS_TIMEOUTS * plan.settings.timeout,  # on Ray, it is a day
        )
        conditions = replace(plan.conditions, limit_ms=settings.timeout * 4 // 5)  # as on Ray
        return replace(plan, settings=settings, conditions=conditions)

    @override
    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        super().settled(citizen, ticket, position)
        if ticket.kind == "write" and position is not None:
            self._acknowledged_bytes = len(ticket.subject)

    @override
    def _inject_faults(self) -> None:
        world, network, plan = self.world, self.world.network, self.plan
        random = self._child_random()
        network.patience = Patience(calm(plan).limit_ms)
        begins_ms = random.randrange(plan.faults_ms)
        world.clock.after(begins_ms, self._slow_down, random)
        world.clock.after(random.randint(begins_ms, plan.faults_ms), self._write, LARGE_BYTES)
        super()._inject_faults()
        self._end_faults()
        for size in (LARGE_BYTES, 100):
            self._write_until_acknowledged(size)
        network.lag = None
        self.progress.limit_ms = PROGRESS_TIMEOUTS * plan.settings.timeout  # limits are stretched

    def _slow_down(self, random: Random) -> None:
        settings, citizens = self.plan.settings, self.world.citizens
        timeouts, slowest = random.choice(((2, 1), (8, 1), (0, 20), (0, 50), (3, 50)))
        share = random.choice((0.3, 1.0))
        factors = [slowest if random.random() < share else 1 for _ in range(self.plan.population)]

        def lag(sender: str, to: str, message: Request | Reply) -> int:
            factor = sum(factors[citizens[id].ordinal % len(factors)] for id in (sender, to))
            link_ms = timeouts * settings.timeout * _bytes_of(message) // LARGE_BYTES
            return link_ms + int(factor * random.uniform(0.5, 1.0) * settings.ping / 10)

        self.world.network.lag = lag

    def _write(self, size: int) -> None:
        for leader in self.world.leaders()[-1:]:
            self.world.enqueue(leader, (b"at %d" % self.world.inputs).ljust(size, b"."))

    def _write_until_acknowledged(self, size: int) -> None:
        """Retry a write of this size until it is acknowledged, as a client would."""
        world, settings = self.world, self.plan.settings
        deadline = world.clock.now + PROGRESS_TIMEOUTS * settings.timeout
        self._acknowledged_bytes = 0
        while self._acknowledged_bytes != size:
            if world.clock.now >= deadline:
                raise Violation(SLOW_PROGRESS, f"no write of {size} bytes was acknowledged")
            tickets = (ticket for leader in world.leaders() for ticket in leader.tickets.values())
            if not any(ticket.kind == "write" for ticket in tickets):
                self._write(size)
            world.clock.run(world.clock.now + settings.ping)


def _bytes_of(message: Request | Reply) -> int:
    entries = message.entries if isinstance(message, (Request, Behind)) else ()
    if isinstance(message, Write):
        entries += message.proposals
    elif isinstance(message, Accept):
        entries += message.chain
    elif isinstance(message, Promised) and message.register is not None:
        entries += message.register.entries
    return sum(heft(entry.body) for entry in entries)
