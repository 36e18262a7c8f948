"""A schedule founds an island, injects faults, heals it, and checks that it recovers."""

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from paxos_ray.core.position import Position
from tests.simulator.schedules.drivers import EntryClients, SimulatedCoordinator
from tests.simulator.schedules.liveness import LivenessChecker
from tests.simulator.schedules.nemesis import Nemesis
from tests.simulator.schedules.plan import SchedulePlan, calm, draw
from tests.simulator.world import invariants as checkers
from tests.simulator.world.application import Application
from tests.simulator.world.base import CitizenSettings, MakeLegislator
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.clock import VirtualClock
from tests.simulator.world.monitor import Checker, GlobalLog, Monitor, Violation
from tests.simulator.world.random_world import RandomWorld


@dataclass(slots=True)
class Summary:
    """The result of a schedule.

    `failure` is None if all checks passed. Otherwise, it names the violated invariant, `detail`
    describes the violation, and `elapsed_ms` is the virtual time at which it occurred.
    """

    seed: int
    failure: str | None = None
    detail: str = ""
    digest: int = 0  # a hash of all events, in order
    elapsed_ms: int = 0
    rested_ms: int = 0  # time to settle after the last fault
    rested_pings: int = 0
    messages: int = 0  # requests and replies that were delivered
    inputs: int = 0
    entries: int = 0
    written: int = 0
    acknowledged: int = 0
    read: int = 0
    confirmed: int = 0
    undecided: bool = False  # the linearizability search hit its limit
    deeds: dict[str, int] = field(default_factory=dict)  # injected faults, by kind
    changes: dict[str, int] = field(default_factory=dict)  # government changes, by kind


def invariants(
    global_log: GlobalLog,
    settings: CitizenSettings,
    clock: VirtualClock,
    incarnations: Mapping[tuple[str, Any], SimulatedCitizen],
) -> list[Checker]:
    """Return all safety checkers for citizens with these settings.

    `incarnations` holds every citizen that ever existed, keyed by ID and incarnation ID.
    """
    return [
        checkers.OneEntry(global_log),
        checkers.OneLog(global_log),
        checkers.SameBallot(global_log),
        checkers.Chosen(global_log, incarnations),
        checkers.NothingLost(global_log),
        checkers.NothingTwice(global_log),
        checkers.FreshReads(global_log),
        checkers.OneState(global_log),
        checkers.ValidGovernments(global_log, settings.parliament_size, settings.odd_floor),
        checkers.Positions(global_log),
        checkers.Attached(global_log),
        checkers.Minimum(global_log, incarnations),
        checkers.Receipts(global_log, incarnations),
        checkers.Stamps(global_log, partial(getattr, clock, "now")),  # a partial can be pickled
    ]


class Schedule:
    """A seed's schedule. Observes the island for the checkers and the nemesis.

    Args:
        make: Creates the Legislators.
        note: Called with a line for each event.
        plan: Overrides the seed's plan.
        kind: Overrides the island's class.
    """

    application: type[Application] = Application
    undecided = False  # see `Summary`

    def __init__(
        self,
        seed: int,
        make: MakeLegislator | None = None,
        note: Callable[[str], None] | None = None,
        plan: SchedulePlan | None = None,
        kind: type[RandomWorld] = RandomWorld,
    ) -> None:
        self.seed = seed
        self.plan = plan = plan or self._draw_plan(seed)
        self._random = random = Random(f"run {seed}")
        founding = plan.conditions if plan.founding < plan.population else calm(plan)
        self.world = world = kind(random.getrandbits(64), plan.settings, founding, self)
        world.application = self.application
        if make is not None:
            world.make = make
        if note is not None:
            write_line = note
            world.trace = lambda line: write_line(f"{world.clock.now:6d} {line}")
        world.skew_ms, world.late_ms, world.load_ms = plan.skew_ms, plan.late_ms, plan.load_ms
        self.healed_ms = 0  # when the last fault ended
        self.global_log = global_log = GlobalLog()
        self.monitor = Monitor(global_log, self._invariants())
        self.clients = self._make_clients(self._child_random())
        self.coordinator = SimulatedCoordinator(world, global_log, plan, self._child_random())
        self.nemesis = Nemesis(world, self.coordinator, self.clients, plan, self._child_random())
        self.progress = LivenessChecker(world, self.coordinator, self.clients, plan)

    def _draw_plan(self, seed: int) -> SchedulePlan:
        return draw(seed)

    def _invariants(self) -> list[Checker]:
        world = self.world
        return invariants(self.global_log, world.settings, world.clock, world.incarnations)

    def _make_clients(self, random: Random) -> EntryClients:
        return EntryClients(self.world, self.global_log, self.plan, random)

    def _child_random(self) -> Random:
        return Random(self._random.getrandbits(64))

    # -- the island's observer -----------------------------------------------------------

    def observe(self, citizen: SimulatedCitizen) -> None:
        """Run the checkers, and inform the nemesis of new governments and entries."""
        governments, chain = self.global_log.governments, self.global_log.chain
        known, length, register = len(governments), len(chain), citizen.register
        self.monitor.observe(citizen)
        if len(chain) != length:
            if len(governments) > known > 0:
                self.nemesis.committed(citizen, governments[known - 1], governments[-1])
            else:
                self.nemesis.wrote(citizen)
        recorded = citizen.register
        if recorded is not None and recorded is not register:
            if any(entry.position.entry == 0 for entry in recorded.entries):
                self.nemesis.recorded(citizen)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Run the checkers for an outcome, and notify the clients and the coordinator."""
        self.monitor.settled(citizen, ticket, position)
        self.clients.settled(citizen, ticket, position)
        self.coordinator.settled(ticket, position)

    # -- the run -------------------------------------------------------------------------

    def run(self) -> Summary:
        """Run the schedule to completion or to the first violation."""
        summary = Summary(self.seed)
        try:
            self._found()
            self._inject_faults()
            self._heal()
        except Violation as violation:
            summary.failure, summary.detail = violation.name, violation.detail
        except Exception as error:  # noqa: BLE001 - any exception is this schedule's failure
            summary.failure = f"{type(error).__name__} in the core or the simulation"
            summary.detail = "".join(traceback.format_exception(error, limit=-4))
        self._fill(summary)
        return summary

    def _found(self) -> None:
        """Found the island and wait until it reaches its initial size."""
        world, plan = self.world, self.plan
        founder = world.found("a")
        self.clients.start()
        self.coordinator.population = plan.founding
        self.coordinator.start()
        deadline = world.clock.now + 100 * plan.settings.ping
        while world.clock.now < deadline:
            world.clock.run(world.clock.now + plan.settings.ping)
            government = founder.legislator.government
            assert government is not None
            seats = min(plan.founding, plan.settings.parliament_size)
            if len(government.parliament) >= seats - (seats + 1) % 2:
                break

    def _inject_faults(self) -> None:
        world, plan = self.world, self.plan
        world.network.conditions = plan.conditions
        self.coordinator.population = plan.population
        self.nemesis.start()
        world.clock.run(world.clock.now + plan.faults_ms)
        self.nemesis.stop()

    def _heal(self) -> None:
        self._end_faults()
        self.progress.run()

    def _end_faults(self) -> None:
        world = self.world
        self.healed_ms = world.clock.now
        world.network.heal_all()
        world.network.conditions = calm(self.plan)
        world.late_ms = 0
        world.load_ms = self.plan.settings.ping
        self.clients.stop()
        self.coordinator.stops_removed = 1.0

    def _fill(self, summary: Summary) -> None:
        world, clients = self.world, self.clients
        summary.digest = hash((world.digest, self._random.getrandbits(32)))
        summary.elapsed_ms = world.clock.now
        summary.rested_ms = self.progress.rested_ms
        summary.rested_pings = -(-self.progress.rested_ms // self.plan.settings.ping)
        summary.messages = world.network.delivered
        summary.inputs = world.inputs
        summary.entries = len(self.global_log.chain)
        summary.written, summary.acknowledged = clients.written, clients.acknowledged
        summary.read, summary.confirmed = clients.read, clients.confirmed
        summary.undecided = self.undecided
        summary.deeds = dict(self.nemesis.counts)
        summary.changes = dict(self.global_log.changes)
