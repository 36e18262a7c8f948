"""A schedule: found an island, inject faults, heal it, and check that it has recovered."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.simulation.schedules.drivers import Clients, Coordinator
from paxos_ray.simulation.schedules.liveness import LivenessChecker
from paxos_ray.simulation.schedules.nemesis import Nemesis
from paxos_ray.simulation.schedules.plan import Plan, calm, draw
from paxos_ray.simulation.world import invariants as checkers
from paxos_ray.simulation.world.application import Application
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.clock import Agenda
from paxos_ray.simulation.world.monitor import Checker, History, Violation, Watch
from paxos_ray.simulation.world.random_world import Island, Make, Settings


@dataclass(slots=True)
class Summary:
    """The result of a schedule. `failure` is None if all checks have passed. Otherwise it is the
    name of the violated invariant, `detail` says how, and `elapsed_ms` is the virtual time."""

    seed: int
    failure: str | None = None
    detail: str = ""
    digest: int = 0  # of all events, in order
    elapsed_ms: int = 0
    rested_ms: int = 0  # from the last fault to rest
    rested_pings: int = 0
    messages: int = 0  # requests and replies that were delivered
    inputs: int = 0
    entries: int = 0
    written: int = 0
    acknowledged: int = 0
    read: int = 0
    confirmed: int = 0
    undecided: bool = False  # the search for an order of the clients' calls was too long
    deeds: dict[str, int] = field(default_factory=dict)
    changes: dict[str, int] = field(default_factory=dict)


def invariants(
    history: History,
    settings: Settings,
    agenda: Agenda,
    incarnations: Mapping[tuple[str, Any], SimulatedCitizen],
) -> list[Checker]:
    """All checkers of safety, for citizens with these settings. `incarnations` has all that ever
    lived, by id and incarnation id."""
    return [
        checkers.OneEntry(history),
        checkers.OneLog(history),
        checkers.SameBallot(history),
        checkers.Chosen(history, incarnations),
        checkers.NothingLost(history),
        checkers.NothingTwice(history),
        checkers.FreshReads(history),
        checkers.OneState(history),
        checkers.ValidGovernments(history, settings.parliament_size, settings.odd_floor),
        checkers.Positions(history),
        checkers.Attached(history),
        checkers.Minimum(history, incarnations),
        checkers.Receipts(history, incarnations),
        checkers.Stamps(history, partial(getattr, agenda, "now")),  # which can be copied
    ]


class Schedule:
    """The schedule of a seed. It observes the island for the checkers and the nemesis.

    `make` makes the Legislators; `note` is called with a line for each event. `plan` and `kind`
    replace the seed's plan and the class of the island.
    """

    application: type[Application] = Application
    undecided = False  # see `Summary`

    def __init__(
        self,
        seed: int,
        make: Make | None = None,
        note: Callable[[str], None] | None = None,
        plan: Plan | None = None,
        kind: type[Island] = Island,
    ) -> None:
        self.seed = seed
        self.plan = plan = plan or self._draw(seed)
        self._random = random = Random(f"run {seed}")
        founding = plan.weather if plan.founding < plan.population else calm(plan)
        self.island = island = kind(random.getrandbits(64), plan.settings, founding, self)
        island.application = self.application
        if make is not None:
            island.make = make
        if note is not None:
            say = note
            island.tell = lambda line: say(f"{island.agenda.now:6d} {line}")
        island.skew_ms, island.late_ms, island.load_ms = plan.skew_ms, plan.late_ms, plan.load_ms
        self.healed_ms = 0  # when the last fault ended
        self.history = history = History()
        self.watch = Watch(history, self._invariants())
        self.clients = self._clients(self._child())
        self.coordinator = Coordinator(island, history, plan, self._child())
        self.nemesis = Nemesis(island, self.coordinator, self.clients, plan, self._child())
        self.progress = LivenessChecker(island, self.coordinator, self.clients, plan)

    def _draw(self, seed: int) -> Plan:
        return draw(seed)

    def _invariants(self) -> list[Checker]:
        island = self.island
        return invariants(self.history, island.settings, island.agenda, island.incarnations)

    def _clients(self, random: Random) -> Clients:
        return Clients(self.island, self.history, self.plan, random)

    def _child(self) -> Random:
        return Random(self._random.getrandbits(64))

    # -- the island's observer -----------------------------------------------------------

    def observe(self, who: SimulatedCitizen) -> None:
        """Run the checkers, and inform the nemesis of new governments and entries."""
        governments, chain = self.history.governments, self.history.chain
        known, length, register = len(governments), len(chain), who.register
        self.watch.observe(who)
        if len(chain) != length:
            if len(governments) > known > 0:
                self.nemesis.committed(who, governments[known - 1], governments[-1])
            else:
                self.nemesis.wrote(who)
        recorded = who.register
        if recorded is not None and recorded is not register:
            if any(entry.position.entry == 0 for entry in recorded.entries):
                self.nemesis.recorded(who)

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """Run the checkers for an outcome, and inform clients and coordinator."""
        self.watch.settled(who, ticket, position)
        self.clients.settled(ticket, position)
        self.coordinator.settled(ticket, position)

    # -- the run -------------------------------------------------------------------------

    def run(self) -> Summary:
        """Run the schedule to its end, or to the first violation."""
        summary = Summary(self.seed)
        try:
            self._found()
            self._trouble()
            self._heal()
        except Violation as violation:
            summary.failure, summary.detail = violation.name, violation.detail
        except Exception as error:  # noqa: BLE001 - whatever goes wrong is this schedule's failure
            summary.failure = f"{type(error).__name__} in the core or the simulation"
            summary.detail = "".join(traceback.format_exception(error, limit=-4))
        self._fill(summary)
        return summary

    def _found(self) -> None:
        """Found the island and wait until it has its first size."""
        island, plan = self.island, self.plan
        founder = island.found("a")
        self.clients.start()
        self.coordinator.population = plan.founding
        self.coordinator.start()
        deadline = island.agenda.now + 100 * plan.settings.ping
        while island.agenda.now < deadline:
            island.agenda.run(island.agenda.now + plan.settings.ping)
            government = founder.legislator.government
            assert government is not None
            seats = min(plan.founding, plan.settings.parliament_size)
            if len(government.parliament) >= seats - (seats + 1) % 2:
                break

    def _trouble(self) -> None:
        island, plan = self.island, self.plan
        island.network.weather = plan.weather
        self.coordinator.population = plan.population
        self.nemesis.start()
        island.agenda.run(island.agenda.now + plan.trouble_ms)
        self.nemesis.stop()

    def _heal(self) -> None:
        island = self.island
        self.healed_ms = island.agenda.now
        island.network.mend_all()
        island.network.weather = calm(self.plan)
        island.late_ms = 0
        island.load_ms = self.plan.settings.ping
        self.clients.stop()
        self.coordinator.stops_outcasts = 1.0
        self.progress.run()

    def _fill(self, summary: Summary) -> None:
        island, clients = self.island, self.clients
        summary.digest = hash((island.digest, self._random.getrandbits(32)))
        summary.elapsed_ms = island.agenda.now
        summary.rested_ms = self.progress.rested_ms
        summary.rested_pings = -(-self.progress.rested_ms // self.plan.settings.ping)
        summary.messages = island.network.delivered
        summary.inputs = island.inputs
        summary.entries = len(self.history.chain)
        summary.written, summary.acknowledged = clients.written, clients.acknowledged
        summary.read, summary.confirmed = clients.read, clients.confirmed
        summary.undecided = self.undecided
        summary.deeds = dict(self.nemesis.deeds)
        summary.changes = dict(self.history.changes)
