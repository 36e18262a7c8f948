"""Checks that an island recovers once the faults stop."""

from paxos_ray.core.government import Government
from tests.simulator.schedules.drivers import EntryClients, SimulatedCoordinator
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.world.base import CitizenSettings
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.monitor import Violation
from tests.simulator.world.protocol_text import describe_government
from tests.simulator.world.random_world import RandomWorld

HEALING_PINGS = 400
"""An island must settle within this many pings plus 20 timeouts of the last fault."""


def patience_ms(settings: CitizenSettings) -> int:
    """Return how long an island may take to settle after the last fault."""
    return HEALING_PINGS * settings.ping + 20 * settings.timeout


class LivenessChecker:
    """Checks liveness. All other checkers check safety.

    `rested_ms` is how long the island took to settle.
    """

    name = "progress after healing"

    def __init__(
        self,
        world: RandomWorld,
        coordinator: SimulatedCoordinator,
        clients: EntryClients,
        plan: SchedulePlan,
    ) -> None:
        self.rested_ms = 0
        self.limit_ms = patience_ms(plan.settings)
        self._world = world
        self._coordinator = coordinator
        self._clients = clients
        self._plan = plan

    def run(self) -> None:
        """Run a healed island until it settles. Raises `Violation` if that takes too long."""
        world, settings = self._world, self._plan.settings
        healed_ms = world.clock.now
        deadline = healed_ms + self.limit_ms
        acknowledged = self._clients.acknowledged
        why: str | None = "no time has passed"
        while why is not None and world.clock.now < deadline:
            world.clock.run(world.clock.now + settings.ping)
            leaders = world.leaders()
            if self._clients.acknowledged < acknowledged + 3:
                why = f"only {self._clients.acknowledged - acknowledged} writes were acknowledged"
                for leader in leaders[-1:]:
                    self._clients.write(leader)
            else:
                why = self._why_not_at_rest()
        self.rested_ms = world.clock.now - healed_ms
        if why is not None:
            raise Violation(self.name, f"{self.rested_ms} ms after healing: {why}")
        if self._plan.checks_stability:
            self._check_stability()

    def _check_stability(self) -> None:
        """Check that the government has stopped changing.

        One change is allowed, because a late message may show that a silent citizen is back.
        """
        world, settings = self._world, self._plan.settings
        world.clock.run(world.clock.now + settings.timeout + 4 * settings.ping)
        government = world.leaders()[-1].legislator.government
        world.clock.run(world.clock.now + 2 * settings.timeout + 4 * settings.ping)
        for leader in world.leaders():
            after = leader.legislator.government
            assert government is not None and after is not None
            if after.number != government.number:
                lines = f"from {describe_government(government)} to {describe_government(after)}"
                raise Violation(self.name, f"the government has changed again, {lines}")

    def _why_not_at_rest(self) -> str | None:
        """Return why the island has not settled, or None if it has."""
        world = self._world
        leaders = world.leaders()
        if len(leaders) != 1:
            return f"the leaders are {[str(citizen) for citizen in leaders]}"
        leader = leaders[0]
        government = leader.legislator.government
        assert government is not None
        for citizen in world.living():
            why = self._why_behind(citizen, leader, government)
            if why is not None:
                return f"{citizen} {why}, under {describe_government(government)}"
        return self._pending_change(government)

    def _why_behind(
        self, citizen: SimulatedCitizen, leader: SimulatedCitizen, government: Government
    ) -> str | None:
        if not government.lists(citizen.id, citizen.cookie):
            # A dead citizen with the same ID may hold a seat that no other citizen can take.
            waits = citizen.id in government.citizens or self._coordinator.arrived(citizen)
            return None if waits else "is running and was not added"
        if citizen.leaving and self._may_leave(citizen, government):
            return "was to be removed and is still there"
        if citizen.leaving and citizen.id in government.majority:
            if any(self._can_take_seat(id, government) for id in government.minority):
                return "was to be removed and is still in the majority"
        if citizen.id not in government.acclimated or not citizen.stateful:
            return f"has no state (donor {citizen.legislator.donor})"
        if citizen.top != leader.top:
            return f"is at {citizen.top}, the leader at {leader.top}"
        unsettled = [t for t in citizen.tickets.values() if not _awaits_removal(t, government)]
        if unsettled:
            return f"has open tickets: {[str(ticket) for ticket in unsettled]}"
        return None

    def _may_leave(self, citizen: SimulatedCitizen, government: Government) -> bool:
        """Return whether `citizen` can be removed without leaving an unfillable seat."""
        seats = len(government.parliament)
        if citizen.id in government.constituents:
            return True
        if citizen.id in government.majority and not government.minority and seats % 2 == 0:
            return seats > self._plan.settings.odd_floor  # no other member to swap with
        if seats > self._plan.settings.odd_floor:
            return len(government.citizens) > 1
        return any(self._can_take_seat(id, government) for id in government.constituents)

    def _can_take_seat(self, id: str, government: Government) -> bool:
        citizen = self._world.incarnations[(id, government.citizens[id].cookie)]
        return citizen.alive and not citizen.leaving

    def _pending_change(self, government: Government) -> str | None:
        """Describe a change of government that is still needed, or return None."""
        settings, line = self._plan.settings, describe_government(government)
        living = [
            id
            for id, citizen in government.citizens.items()
            if self._world.incarnations[(id, citizen.cookie)].alive
        ]
        ready = [id for id in government.constituents if self._can_take_seat(id, government)]
        dead = [id for id in government.citizens if id not in living]
        seats = len(government.parliament)
        present = sum(self._can_take_seat(id, government) for id in government.citizens)
        if present < self._plan.population:
            return f"{present} citizens are present of {self._plan.population}, in {line}"
        if any(id in government.majority or id in government.constituents for id in dead):
            return f"{dead} are dead and were not removed, in {line}"
        if dead and (ready or (seats % 2 and seats > settings.odd_floor)):
            return f"{dead} are dead and still have seats, in {line}"
        promotable = seats <= settings.parliament_size - 2 and len(ready) >= 2
        if promotable or (seats % 2 == 0 and seats > settings.odd_floor):
            return f"the parliament should change: {line}"
        return None


def _awaits_removal(ticket: OpenTicket, government: Government) -> bool:
    """Return whether the ticket removes a citizen that is still listed. See `_may_leave`."""
    subject = ticket.subject
    return ticket.kind == "emigrate" and government.lists(subject.id, subject.cookie)
