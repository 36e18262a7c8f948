"""The simulator's checkers, as the search uses them."""

from __future__ import annotations

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Outcome
from paxos_ray.simulation.scenario.scripted_world import ScriptedWorld
from paxos_ray.simulation.schedules.schedule import invariants
from paxos_ray.simulation.world.base import apply
from paxos_ray.simulation.world.citizen import OpenTicket, SimulatedCitizen
from paxos_ray.simulation.world.monitor import Monitor


class CheckerState:
    """The checkers of a scripted world, with all their state. They are shown each
    citizen after each input.

    Between inputs it holds no Legislator, so it can be copied cheaply.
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
        """Show the checkers a citizen after an input. The subject of the ticket `new_ticket` may be
        the id of a citizen. Raises `Violation`."""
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
        """Apply the entries that the citizen has committed, or install a snapshot if it has just
        got one."""
        application, states = citizen.application, self._global_log.states
        if not citizen.stateful:
            application.restore(states[NOTHING])
        elif application.state.applied == NOTHING:
            application.restore(states[citizen.top])
        else:
            apply(citizen)
