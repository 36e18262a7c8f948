"""The `customers` workload: clients use counters in sessions.

It injects the usual faults, and also checks the clients' results.
"""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import override

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import EventRing
from paxos_ray.simulation.histories import linearizability
from paxos_ray.simulation.histories.exactly_once import find_violations
from paxos_ray.simulation.histories.history import CounterModel
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.schedules.schedule import Schedule, Summary
from tests.simulator.workloads.clients import SessionClients
from tests.simulator.workloads.counter_calls import CounterCalls
from tests.simulator.workloads.reference_replay import ReferenceReplay
from tests.simulator.workloads.replica_application import ReplicaApplication
from tests.simulator.world.base import MakeLegislator
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.invariants import NothingTwice
from tests.simulator.world.monitor import Checker, Violation

LIMIT = 300_000
"""The maximum number of steps in a schedule's linearizability search.

A schedule that exceeds it is marked `undecided` instead of failing.
"""


class CounterClients(SessionClients):
    """Clients that use counters."""

    def _new_generator(self, client: str) -> CounterCalls:
        return CounterCalls(self.profile.counters, self._child_random())


class CounterSchedule(Schedule):
    """A schedule whose clients use replicated counters in sessions."""

    application = ReplicaApplication
    clients: SessionClients

    def _draw_plan(self, seed: int) -> SchedulePlan:
        """Generate a plan with higher limits, since batches are larger than plain entries."""
        plan = super()._draw_plan(seed)
        settings = replace(
            plan.settings,
            batch_bytes=10 * plan.settings.batch_bytes,
            catch_up_entries=max(8, plan.settings.catch_up_entries),
            catch_up_bytes=20 * plan.settings.catch_up_bytes,
        )
        return replace(plan, settings=settings)

    def _invariants(self) -> list[Checker]:
        # A retry writes the same body again. The sessions keep it from being applied twice.
        return [
            _TicketsOnce(self.global_log) if isinstance(checker, NothingTwice) else checker
            for checker in super()._invariants()
        ]

    def _make_clients(self, random: Random) -> SessionClients:
        return CounterClients(self.seed, self.world, self.global_log, self.plan, random)

    def _heal(self) -> None:
        super()._heal()
        self._check_results()

    def _check_results(self) -> None:
        """Compare the clients' results, the log, and the state of the citizens."""
        replay = ReferenceReplay(self.global_log.entries.values())
        found = find_violations(replay.applied, self.clients.attempts())
        if found:
            raise Violation("exactly once", "; ".join(found[:3]))
        for id, application in self._current_applications().items():
            self._compare(id, application, replay)
        self._compare_citizens()
        self._check_history(replay)

    def _current_applications(self) -> dict[str, ReplicaApplication]:
        """Return the applications of the citizens that have applied the whole log, by ID."""
        return {
            citizen.id: citizen.application
            for citizen in self.world.living()
            if citizen.stateful and citizen.application.state.applied == self.global_log.tip
            if isinstance(citizen.application, ReplicaApplication)
        }

    def _compare_citizens(self) -> None:
        """Check that the citizens have the same state and published the same events."""
        applications = self._current_applications()
        digests = {application.replica.digest() for application in applications.values()}
        if len(digests) > 1:
            detail = f"the citizens have {len(digests)} different states at {self.global_log.tip}"
            raise Violation("one state", detail)
        _compare_events({id: application.ring for id, application in applications.items()})

    def _compare(self, id: str, application: ReplicaApplication, replay: ReferenceReplay) -> None:
        """Compare a citizen's state with the log."""
        values = {name: application.value(name) for name in replay.states}
        if values != replay.states:
            raise Violation("one state", f"{id} holds {values}, the log says {replay.states}")

    def _check_history(self, replay: ReferenceReplay) -> None:
        """Check that the clients' calls are linearizable."""
        try:
            window = linearizability.check(
                self.clients.recorder.operations(), CounterModel(), LIMIT
            )
        except linearizability.TooManyOrders:
            self.undecided = True
        else:
            if window is not None:
                raise Violation("linearizable", str(window))


def _compare_events(rings: dict[str, EventRing]) -> None:
    """Check that citizens publish the same events per entry, wherever their logs start."""
    since = max((ring.earliest for ring in rings.values()), default=NOTHING)
    events = {id: _events_after(ring, since) for id, ring in rings.items()}
    first, *others = events or [""]
    differing = [id for id in others if events[id] != events[first]]
    if differing:
        detail = f"{first} and {', '.join(differing)} published different events after {since}"
        raise Violation("same events", detail)


def _events_after(ring: EventRing, since: Position) -> list[Event]:
    return [event for group in ring.groups() if group.position > since for event in group.events]


class _TicketsOnce(NothingTwice):
    """Checks that no ticket has two outcomes, but allows duplicate log entries."""

    @override
    def first_commit(self, citizen: SimulatedCitizen, entry: object) -> None:
        """Accept any entry."""


def run_customers(
    seed: int, make: MakeLegislator | None = None, note: Callable[[str], None] | None = None
) -> Summary:
    """Run a seed's schedule with clients that use counters in sessions.

    See `run_schedule`. The schedule also fails if the calls are not linearizable or an operation
    was not applied exactly once.
    """
    return CounterSchedule(seed, make, note).run()
