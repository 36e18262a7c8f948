"""Sessions that read at any citizen which has applied enough of the log.

The checks are: an answer does not reflect less than the session has seen before, and it is the
state at the position that comes with it.
"""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines import encode_open
from paxos_ray.simulation.histories.history import HistoryRecorder, OpenCall, Operation
from paxos_ray.simulation.histories.read_guarantees import check_sessions
from paxos_ray.simulation.workloads.counter_schedule import CustomerSchedule
from paxos_ray.simulation.workloads.reference_replay import ObjectReplay
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.monitor import Violation

READERS = 3
TRIES = 3
WRITE, LOOK = "write", "look"


class Sight(NamedTuple):
    """An answer: the position that it reflects and, for a read, the value of a counter."""

    position: Position
    counter: str = ""
    value: int = 0


class Reader:
    """A session. `seen` is the highest position that one of its answers has reflected."""

    def __init__(self, name: str, schedule: ReaderSchedule, random: Random) -> None:
        self.name = name
        self.seen: Position = NOTHING
        self._schedule = schedule
        self._random = random

    def act(self) -> None:
        """Write or read."""
        if self._random.random() < 0.3:
            self._write()
        else:
            self._look()

    def _write(self) -> None:
        customers = self._schedule.customers
        leader = customers.believed_leader(self._random)
        if leader is None:
            return
        open = self._schedule.seen.begin(self.name, "log", WRITE)

        def heard(at: SimulatedCitizen, position: Position | None) -> None:
            if position is not None:
                customers.post.send(self._told, open, Sight(position))

        # Any entry will do that no other client writes.
        lifetime_ms = customers.habits.lifetime_ms
        customers.post.send(customers.post.write, leader, encode_open(lifetime_ms), heard)

    def _look(self) -> None:
        counter = self._schedule.customers.counter(self._random)
        open = self._schedule.seen.begin(self.name, "log", LOOK)
        self._ask(open, counter, self.since(), TRIES)

    def since(self) -> Position:
        """The position that an answer must reflect."""
        return self.seen

    def _ask(self, open: OpenCall, counter: str, since: Position, tries: int) -> None:
        post = self._schedule.customers.post
        if tries:
            who = self._random.choice(list(self._schedule.island.citizens.values()))
            post.send(self._asked, open, counter, since, tries, who)
            return
        leader = self._schedule.customers.believed_leader(self._random)

        def heard(at: SimulatedCitizen, position: Position | None) -> None:
            if position is not None and at.stateful:
                post.send(self._told, open, sight(at, counter))

        if leader is not None:
            post.read(leader, self._schedule.customers.acknowledged_position, heard)

    def _asked(
        self, open: OpenCall, counter: str, since: Position, tries: int, who: SimulatedCitizen
    ) -> None:
        """The request arrives at `who`."""
        post = self._schedule.customers.post
        if not who.alive or who.paused:
            return  # without an answer
        if who.stateful and who.application.state.applied >= since:
            post.send(self._told, open, sight(who, counter))
        else:
            post.send(self._ask, open, counter, since, tries - 1)

    def _told(self, open: OpenCall, sight: Sight) -> None:
        if self._schedule.customers.answer(open, sight):
            self.see(sight.position)

    def see(self, position: Position) -> None:
        """An answer has reflected `position`."""
        self.seen = max(self.seen, position)


class ReaderSchedule(CustomerSchedule):
    """The schedule of a seed, with customers and readers. The readers use the connections and
    counters of the customers; `seen` has their calls."""

    def _trouble(self) -> None:
        self.seen = HistoryRecorder()
        self._chance = Random(f"readers {self.seed}")
        self._readers = [
            Reader(f"reader-{number}", self, Random(self._chance.getrandbits(64)))
            for number in range(READERS)
        ]
        self._go_on()
        super()._trouble()

    def _go_on(self) -> None:
        if self.customers.post.faulty:  # until the island is healed
            self._chance.choice(self._readers).act()
            delay = 1 + int(self._chance.expovariate(1 / self.plan.write_ms))
            self.island.agenda.after(delay, self._go_on)

    def _look_back(self) -> None:
        super()._look_back()
        history = self.seen.operations()
        broken = check_sessions(history, _position, writes=(WRITE,))
        if broken is not None:
            raise Violation("session", str(broken))
        for operation in history:
            if operation.method == LOOK and operation.returned is not None:
                self._check_value(operation)

    def _check_value(self, operation: Operation) -> None:
        sight: Sight = operation.result
        chain = [position for position in self.history.chain if position <= sight.position]
        replay = ObjectReplay(self.history.entries[position] for position in chain)
        value = replay.states.get(sight.counter, 0)
        if value != sight.value:
            raise Violation("one state", f"{operation}; the log says {value} as of then")


def sight(who: SimulatedCitizen, counter: str) -> Sight:
    """The counter's value at `who`."""
    assert isinstance(who.application, Counters)
    return Sight(who.application.state.applied, counter, who.application.value(counter))


def _position(operation: Operation) -> Position | None:
    found: Position = operation.result.position
    return found
