"""The simulator's checkers, as the search uses them."""

from __future__ import annotations

from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING
from paxos_ray.core.messages import Outcome
from paxos_ray.simulation.scenario.scripted_world import Stage
from paxos_ray.simulation.schedules.schedule import invariants
from paxos_ray.simulation.world.base import apply
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.monitor import Watch


class Checks:
    """The checkers and all that they remember, for the island on a stage. They are shown each
    citizen after each input.

    Between inputs it holds no Legislator, so it can be copied cheaply.
    """

    def __init__(self, stage: Stage) -> None:
        self.agenda = stage.agenda
        self._history = stage.history
        self._inhabitants = stage.citizens
        self._checkers = invariants(stage.history, stage.settings, stage.agenda, stage.incarnations)
        for who in stage.citizens.values():
            del who.legislator

    def check(
        self, legislator: Legislator, asked: Ticket | None, outcomes: tuple[Outcome, ...]
    ) -> None:
        """Show the checkers a citizen after an input. The subject of the ticket `asked` may be the
        id of a citizen. Raises `Violation`."""
        who = self._inhabitants[legislator.id]
        if asked is not None:
            subject = asked.subject
            if asked.kind == "read":
                subject = self._history.acknowledged
            elif asked.kind != "write":
                subject = self._inhabitants[subject]
            who.tickets[asked.number] = asked._replace(subject=subject)
        who.legislator = legislator
        watch = Watch(self._history, self._checkers)
        watch.observe(who)
        self._apply(who)
        for number, position in outcomes:
            ticket = who.tickets.pop(number, None) or Ticket("unknown", None, number, 0)
            watch.settled(who, ticket, position)
        del who.legislator

    def _apply(self, who: SimulatedCitizen) -> None:
        """Apply what the citizen has committed, or install a snapshot if it has just got one."""
        application, states = who.application, self._history.states
        if not who.stateful:
            application.restore(states[NOTHING])
        elif application.state.applied == NOTHING:
            application.restore(states[who.top])
        else:
            apply(who)
