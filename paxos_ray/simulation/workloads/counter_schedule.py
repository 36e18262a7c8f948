"""A schedule with customers. The faults are the same; the customers' calls are checked, too."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.context import Event
from paxos_ray.machines.replica.event_buffer import EventRing
from paxos_ray.simulation.histories import linearizability
from paxos_ray.simulation.histories.exactly_once import find_violations
from paxos_ray.simulation.histories.history import CounterModel, Model, Operation
from paxos_ray.simulation.schedules.plan import Plan
from paxos_ray.simulation.schedules.schedule import Schedule, Summary
from paxos_ray.simulation.workloads.clients import Customers
from paxos_ray.simulation.workloads.real_client import ShippedCustomer
from paxos_ray.simulation.workloads.reference_replay import ObjectReplay
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.invariants import NothingTwice
from paxos_ray.simulation.world.monitor import Checker, Violation
from paxos_ray.simulation.world.random_world import Make

LIMIT = 300_000
"""Steps of the search for an order of a schedule's calls. If they do not suffice, the schedule does
not fail, but is `undecided`."""


class CustomerSchedule(Schedule):
    """The schedule of a seed, with clients that use replicated counters in sessions."""

    application = Counters

    def _draw(self, seed: int) -> Plan:
        """The seed's plan with larger limits: batches of operations are larger than plain
        entries."""
        plan = super()._draw(seed)
        settings = replace(
            plan.settings,
            batch_bytes=10 * plan.settings.batch_bytes,
            catch_up_entries=max(8, plan.settings.catch_up_entries),
            catch_up_bytes=20 * plan.settings.catch_up_bytes,
        )
        return replace(plan, settings=settings)

    def _invariants(self) -> list[Checker]:
        # A retry writes the same body again. It is the sessions that prevent that it is applied.
        return [
            _TicketsOnce(self.history) if isinstance(checker, NothingTwice) else checker
            for checker in super()._invariants()
        ]

    def _clients(self, random: Random) -> Customers:
        customers = Customers(self.seed, self.island, self.history, self.plan, random)
        customers.add(ShippedCustomer("client", customers, Random(f"client {self.seed}")))
        self.customers = customers
        return customers

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """Also inform the customer that waits for it."""
        super().settled(who, ticket, position)
        if ticket.kind in ("write", "read"):
            self.customers.post.settled(who, ticket, position)

    def _heal(self) -> None:
        super()._heal()
        self._look_back()

    def _look_back(self) -> None:
        """Compare what the customers were told, the log, and the state of the citizens."""
        replay = ObjectReplay(self.history.entries[position] for position in self.history.chain)
        found = find_violations(replay, self.customers.attempts())
        if found:
            raise Violation("exactly once", "; ".join(found[:3]))
        applications = {
            who.id: who.application
            for who in self.island.living()
            if who.stateful and who.application.state.applied == self.history.tip
            if isinstance(who.application, Counters)
        }
        for id, application in applications.items():
            self._compare(id, application, replay)
        digests = {application.replica.digest() for application in applications.values()}
        if len(digests) > 1:
            raise Violation("one state", f"at {self.history.tip} there are {len(digests)} states")
        _compare_events({id: application.ring for id, application in applications.items()})
        self._check_history(replay)

    def _compare(self, id: str, application: Counters, replay: ObjectReplay) -> None:
        """Compare the state of a citizen with the log."""
        held = {name: application.value(name) for name in replay.states}
        if held != replay.states:
            raise Violation("one state", f"{id} holds {held}, the log says {replay.states}")

    def _check_history(self, replay: ObjectReplay) -> None:
        """Check that the customers' calls are linearizable."""
        self._linearizable(self.customers.recorder.operations(), CounterModel(), LIMIT)

    def _linearizable(self, operations: list[Operation], model: Model, limit: int) -> None:
        try:
            window = linearizability.check(operations, model, limit)
        except linearizability.TooManyOrders:
            self.undecided = True
        else:
            if window is not None:
                raise Violation("linearizable", str(window))


def _compare_events(rings: dict[str, EventRing]) -> None:
    """Citizens must publish the same events for the same entries, wherever their logs begin."""
    since = max((ring.earliest for ring in rings.values()), default=NOTHING)
    told = {id: _told(ring, since) for id, ring in rings.items()}
    first, *others = told or [""]
    differing = [id for id in others if told[id] != told[first]]
    if differing:
        what = f"of what followed {since}, {first} and {', '.join(differing)} tell otherwise"
        raise Violation("one telling", what)


def _told(ring: EventRing, since: Position) -> list[Event]:
    return [e for group in ring.groups() if group.position > since for e in group.events]


class _TicketsOnce(NothingTwice):
    """No ticket has two outcomes. An entry may be in the log twice."""

    def first(self, who: SimulatedCitizen, entry: object) -> None:
        """Accept any entry."""


def run_customers(
    seed: int, make: Make | None = None, note: Callable[[str], None] | None = None
) -> Summary:
    """Run the schedule of that seed with customers; see `run_schedule`.

    It also fails if their calls are not linearizable, or an operation was not applied once."""
    return CustomerSchedule(seed, make, note).run()
