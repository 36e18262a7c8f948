"""The surroundings of the citizens: clients that write and read, and a coordinator."""

from __future__ import annotations

from random import Random

from paxos_ray.core.position import Position
from paxos_ray.simulation.schedules.plan import Plan
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.monitor import History
from paxos_ray.simulation.world.random_world import Island


class Clients:
    """Write and read at random times, at citizens that consider themselves leader."""

    def __init__(self, island: Island, history: History, plan: Plan, random: Random) -> None:
        self.written = 0
        self.read = 0
        self.acknowledged = 0
        self.confirmed = 0
        self._asked = 0
        self._island = island
        self._history = history
        self._plan = plan
        self._random = random
        self._open = True

    def start(self) -> None:
        """Begin to write and read."""
        self._island.agenda.after(1, self._keep_writing)
        self._island.agenda.after(1, self._keep_reading)

    def stop(self) -> None:
        """Make no new calls."""
        self._open = False

    def write(self, leader: SimulatedCitizen) -> None:
        """Propose an entry at `leader`. All entries differ, and so do their sizes."""
        self._asked += 1
        body = b"%d %s" % (self._asked, b"." * self._random.choice((0, 0, 10, 40)))
        if self._island.enqueue(leader, body).accepted:
            self.written += 1

    def read_at(self, leader: SimulatedCitizen) -> None:
        """Read at `leader`. The answer must reflect everything that is acknowledged by now."""
        self._island.confirm(leader, self._history.acknowledged)
        self.read += 1

    def use_both_leaders(self) -> None:
        """If there are two leaders, write at the newest and read at the oldest."""
        leaders = self._island.leaders()
        if len(leaders) > 1:
            self.write(leaders[-1])
            self.read_at(leaders[0])

    def _keep_writing(self) -> None:
        if not self._open:
            return
        leaders = self._island.leaders()
        if leaders:
            leader = leaders[-1] if self._random.random() < 0.7 else leaders[0]
            self.write(leader)
            if self._plan.burst > 1 and self._random.random() < 0.1:
                for _ in range(self._plan.burst):
                    self.write(leader)
        delay = 1 + int(self._random.expovariate(1 / self._plan.write_ms))
        self._island.agenda.after(delay, self._keep_writing)

    def _keep_reading(self) -> None:
        if not self._open:
            return
        leaders = self._island.leaders()
        if leaders:
            oldest = self._random.random() < self._plan.reads_at_oldest
            self.read_at(leaders[0 if oldest else -1])
        delay = 1 + int(self._random.expovariate(1 / self._plan.read_ms))
        self._island.agenda.after(delay, self._keep_reading)

    def settled(self, ticket: Ticket, position: Position | None) -> None:
        """Count an outcome."""
        if position is not None:
            self.acknowledged += ticket.kind == "write"
            self.confirmed += ticket.kind == "read"


class Coordinator:
    """Has citizens added and removed to maintain the population, according to the newest government
    of those that consider themselves leader."""

    def __init__(self, island: Island, history: History, plan: Plan, random: Random) -> None:
        self.population = plan.population
        self.stops_outcasts = 0.05  # probability, each round
        self._island = island
        self._history = history
        self._plan = plan
        self._random = random
        self._names = 0
        self._arrived: dict[tuple[str, object], None] = {}
        self._looked_at = 0

    def start(self) -> None:
        """Begin."""
        self._round()

    def arrived(self, who: SimulatedCitizen) -> bool:
        """Whether any government has ever included this incarnation."""
        governments = self._history.governments
        for government in governments[self._looked_at :]:
            for id, citizen in government.citizens.items():
                self._arrived[(id, citizen.cookie)] = None
        self._looked_at = len(governments)
        return (who.id, who.cookie) in self._arrived

    def newcomer(self) -> SimulatedCitizen:
        """Start a citizen with a new id or, with a probability of one quarter, that of a dead
        one."""
        island = self._island
        everybody = island.citizens.values()
        dead = [who.id for who in everybody if not who.alive and not who.returns]
        if dead and self._random.random() < 0.25:
            return island.launch(self._random.choice(dead))
        self._names += 1
        return island.launch(f"{chr(ord('a') + len(island.citizens) % 26)}{self._names}")

    def settled(self, ticket: Ticket, position: Position | None) -> None:
        """Stop a citizen that has been removed."""
        if ticket.kind == "emigrate" and position is not None and ticket.subject.alive:
            self._island.stop(ticket.subject)

    def _round(self) -> None:
        leaders = self._island.leaders()
        if leaders:
            self._maintain(leaders[-1])
        ping = self._plan.settings.ping
        self._island.agenda.after(1 + int(self._random.random() * ping), self._round)

    def _maintain(self, leader: SimulatedCitizen) -> None:
        government = leader.legislator.government
        assert government is not None
        present = 0
        for who in list(self._island.living()):
            listed = government.lists(who.id, who.cookie)
            present += listed and not who.leaving
            if listed and who.leaving and not _open(leader, "emigrate", who):
                self._island.emigrate(leader, who)
            elif not listed and self.arrived(who):
                if self._random.random() < self.stops_outcasts:
                    self._island.stop(who)
            elif not listed:
                # If a dead citizen with the same id has a seat, it can only be added after
                # another has taken that seat. So it is not counted as the dead one.
                present += who.id not in government.citizens
                if not _open(leader, "embark", who):
                    self._island.embark(leader, who)
        if present < self.population:
            self.newcomer()


def _open(leader: SimulatedCitizen, kind: str, subject: SimulatedCitizen) -> bool:
    return any(t.kind == kind and t.subject is subject for t in leader.tickets.values())
