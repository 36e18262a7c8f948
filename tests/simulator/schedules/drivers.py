"""The sources of requests to a simulated island: clients that write and read, and a coordinator."""

from random import Random

from paxos_ray.core.position import Position
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.monitor import GlobalLog
from tests.simulator.world.random_world import RandomWorld


class EntryClients:
    """Clients that write opaque entries and read at random times.

    They call citizens that believe they are the leader.
    """

    def __init__(
        self, world: RandomWorld, global_log: GlobalLog, plan: SchedulePlan, random: Random
    ) -> None:
        self.written = 0
        self.read = 0
        self.acknowledged = 0
        self.confirmed = 0
        self._proposals = 0
        self._world = world
        self._global_log = global_log
        self._plan = plan
        self._random = random
        self.active = True  # whether they make new calls

    def start(self) -> None:
        """Start writing and reading."""
        self._world.clock.after(1, self._write_periodically)
        self._world.clock.after(1, self._read_periodically)

    def stop(self) -> None:
        """Stop making new calls."""
        self.active = False

    def write(self, leader: SimulatedCitizen) -> None:
        """Propose an entry to `leader`. Entries are unique and vary in size."""
        self._proposals += 1
        body = b"%d %s" % (self._proposals, b"." * self._random.choice((0, 0, 10, 40)))
        if self._world.enqueue(leader, body).accepted:
            self.written += 1

    def read_at(self, leader: SimulatedCitizen) -> None:
        """Read from `leader`. The result must reflect everything acknowledged so far."""
        self._world.confirm(leader, self._global_log.acknowledged)
        self.read += 1

    def use_both_leaders(self) -> None:
        """If there are two leaders, write to the newest and read from the oldest."""
        leaders = self._world.leaders()
        if len(leaders) > 1:
            self.write(leaders[-1])
            self.read_at(leaders[0])

    def _write_periodically(self) -> None:
        if not self.active:
            return
        leaders = self._world.leaders()
        if leaders:
            leader = leaders[-1] if self._random.random() < 0.7 else leaders[0]
            self.write(leader)
            if self._plan.burst > 1 and self._random.random() < 0.1:
                for _ in range(self._plan.burst):
                    self.write(leader)
        delay = 1 + int(self._random.expovariate(1 / self._plan.write_ms))
        self._world.clock.after(delay, self._write_periodically)

    def _read_periodically(self) -> None:
        if not self.active:
            return
        leaders = self._world.leaders()
        if leaders:
            oldest = self._random.random() < self._plan.reads_at_oldest
            self.read_at(leaders[0 if oldest else -1])
        delay = 1 + int(self._random.expovariate(1 / self._plan.read_ms))
        self._world.clock.after(delay, self._read_periodically)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Count an outcome."""
        if position is not None:
            self.acknowledged += ticket.kind == "write"
            self.confirmed += ticket.kind == "read"


class SimulatedCoordinator:
    """Maintains the population by asking the leader to add and remove citizens.

    If several citizens believe they are the leader, it follows the one with the newest government.
    """

    def __init__(
        self, world: RandomWorld, global_log: GlobalLog, plan: SchedulePlan, random: Random
    ) -> None:
        self.population = plan.population
        self.stops_removed = 0.05  # probability per round
        self._world = world
        self._global_log = global_log
        self._plan = plan
        self._random = random
        self._names = 0
        self._arrived: dict[tuple[str, object], None] = {}
        self._governments_seen = 0

    def start(self) -> None:
        """Start maintaining the population."""
        self._round()

    def arrived(self, citizen: SimulatedCitizen) -> bool:
        """Return whether any government has ever included this incarnation."""
        governments = self._global_log.governments
        for government in governments[self._governments_seen :]:
            for id, member in government.citizens.items():
                self._arrived[(id, member.cookie)] = None
        self._governments_seen = len(governments)
        return (citizen.id, citizen.cookie) in self._arrived

    def newcomer(self) -> SimulatedCitizen:
        """Start a citizen with a new ID or, 25% of the time, a dead citizen's ID."""
        world = self._world
        citizens = world.citizens.values()
        dead = [
            citizen.id for citizen in citizens if not citizen.alive and not citizen.will_restart
        ]
        if dead and self._random.random() < 0.25:
            return world.launch(self._random.choice(dead))
        self._names += 1
        return world.launch(f"{chr(ord('a') + len(world.citizens) % 26)}{self._names}")

    def settled(self, ticket: OpenTicket, position: Position | None) -> None:
        """Stop a citizen that has been removed."""
        if ticket.kind == "emigrate" and position is not None and ticket.subject.alive:
            self._world.stop(ticket.subject)

    def _round(self) -> None:
        leaders = self._world.leaders()
        if leaders:
            self._maintain(leaders[-1])
        ping = self._plan.settings.ping
        self._world.clock.after(1 + int(self._random.random() * ping), self._round)

    def _maintain(self, leader: SimulatedCitizen) -> None:
        government = leader.legislator.government
        assert government is not None
        present = 0
        for citizen in list(self._world.living()):
            listed = government.lists(citizen.id, citizen.cookie)
            present += listed and not citizen.leaving
            if listed and citizen.leaving and not _has_ticket(leader, "emigrate", citizen):
                self._world.emigrate(leader, citizen)
            elif not listed and self.arrived(citizen):
                if self._random.random() < self.stops_removed:
                    self._world.stop(citizen)
            elif not listed:
                # If a dead citizen with the same ID holds a seat, this citizen can be added only
                # after another takes that seat, so don't count it in the dead citizen's place.
                present += citizen.id not in government.citizens
                if not _has_ticket(leader, "embark", citizen):
                    self._world.embark(leader, citizen)
        if present < self.population:
            self.newcomer()


def _has_ticket(leader: SimulatedCitizen, kind: str, subject: SimulatedCitizen) -> bool:
    return any(t.kind == kind and t.subject is subject for t in leader.tickets.values())
