"""Adapts the simulator's checkers to the exhaustive search."""

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Outcome
from tests.simulator.scenario.scripted_world import ScriptedWorld
from tests.simulator.schedules.schedule import invariants
from tests.simulator.world.base import apply
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.monitor import Monitor


class CheckerState:
    """A scripted world's checkers and all their state.

    The checkers inspect each citizen after each input. This object holds no Legislator between
    inputs, so it is cheap to copy.
    """

    def __init__(self, world: ScriptedWorld) -> None:
        self.clock = world.clock
        self._global_log = world.global_log
        self._citizens = world.citizens
        self._checkers = invariants(
            world.global_log, world.settings, world.clock, world.incarnations
        )
        for citizen in world.citizens.values():
            del citizen.legislator

    def check(
        self, legislator: Legislator, new_ticket: OpenTicket | None, outcomes: tuple[Outcome, ...]
    ) -> None:
        """Run the checkers on a citizen after an input.

        The subject of `new_ticket` may be a citizen ID. Raises `Violation` if a check fails.
        """
        citizen = self._citizens[legislator.id]
        if new_ticket is not None:
            subject = new_ticket.subject
            if new_ticket.kind == "read":
                subject = self._global_log.acknowledged
            elif new_ticket.kind != "write":
                subject = self._citizens[subject]
            citizen.tickets[new_ticket.number] = new_ticket._replace(subject=subject)
        citizen.legislator = legislator
        monitor = Monitor(self._global_log, self._checkers)
        monitor.observe(citizen)
        self._apply(citizen)
        for number, position in outcomes:
            ticket = citizen.tickets.pop(number, None) or OpenTicket("unknown", None, number, 0)
            monitor.settled(citizen, ticket, position)
        del citizen.legislator

    def _apply(self, citizen: SimulatedCitizen) -> None:
        """Apply the citizen's committed entries, or install the snapshot it just received."""
        application, states = citizen.application, self._global_log.states
        if not citizen.stateful:
            application.restore(states[NOTHING])
        elif application.state.applied == NOTHING:
            application.restore(states[citizen.top])
        else:
            apply(citizen)
