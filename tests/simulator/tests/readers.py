"""Sessions that read at any citizen which has applied enough of the log.

The checks are: an answer does not reflect less than the session has seen before, and it is the
state at the position that comes with it.
"""

from random import Random
from typing import NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import encode_open
from paxos_ray.simulation.histories.history import HistoryRecorder, OpenCall, Operation
from paxos_ray.simulation.histories.read_guarantees import check_sessions
from tests.simulator.workloads.counter_schedule import CounterSchedule
from tests.simulator.workloads.reference_replay import ReferenceReplay
from tests.simulator.workloads.replica_application import ReplicaApplication
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.monitor import Violation

READERS = 3
TRIES = 3
WRITE, READ = "write", "read"


class ReaderAnswer(NamedTuple):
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
        self._closed: set[OpenCall] = set()
        self._random = random

    def act(self) -> None:
        """Write or read."""
        if self._random.random() < 0.3:
            self._write()
        else:
            self._read()

    def _write(self) -> None:
        clients = self._schedule.clients
        leader = clients.network.believed_leader()
        if leader is None:
            return
        open = self._schedule.seen.begin(self.name, "log", WRITE)

        def on_outcome(citizen: SimulatedCitizen, position: Position | None) -> None:
            if position is not None:
                clients.network.send(self._answered, open, ReaderAnswer(position))

        # Any entry will do that no other client writes.
        lifetime_ms = clients.profile.lifetime_ms
        clients.network.write(leader, encode_open(lifetime_ms), on_outcome)

    def _read(self) -> None:
        counter = f"counter-{self._random.randrange(self._schedule.clients.profile.counters)}"
        open = self._schedule.seen.begin(self.name, "log", READ)
        self._ask(open, counter, self.since(), TRIES)

    def since(self) -> Position:
        """The position that an answer must reflect."""
        return self.seen

    def _ask(self, open: OpenCall, counter: str, since: Position, tries: int) -> None:
        network = self._schedule.clients.network
        if tries:
            citizen = self._random.choice(list(self._schedule.world.citizens.values()))
            network.send(self._serve, open, counter, since, tries, citizen)
            return
        leader = self._schedule.clients.network.believed_leader()

        def on_outcome(citizen: SimulatedCitizen, position: Position | None) -> None:
            if position is not None and citizen.stateful:
                network.send(self._answered, open, answer_at(citizen, counter))

        if leader is not None:
            network.read(leader, self._schedule.clients.acknowledged_position, on_outcome)

    def _serve(
        self, open: OpenCall, counter: str, since: Position, tries: int, citizen: SimulatedCitizen
    ) -> None:
        """The request arrives at `citizen`."""
        network = self._schedule.clients.network
        if not citizen.alive or citizen.paused:
            return  # without an answer
        if citizen.stateful and citizen.application.state.applied >= since:
            network.send(self._answered, open, answer_at(citizen, counter))
        else:
            network.send(self._ask, open, counter, since, tries - 1)

    def _answered(self, open: OpenCall, answer: ReaderAnswer) -> None:
        if open not in self._closed:  # else it is a duplicate
            self._closed.add(open)
            open.returned(answer)
            self.see(answer.position)

    def see(self, position: Position) -> None:
        """An answer has reflected `position`."""
        self.seen = max(self.seen, position)


class ReaderSchedule(CounterSchedule):
    """The schedule of a seed, with clients and readers. The readers use the connections and
    counters of the clients; `seen` has their calls."""

    def _inject_faults(self) -> None:
        self.seen = HistoryRecorder()
        self._reader_random = Random(f"readers {self.seed}")
        self._readers = [
            Reader(f"reader-{number}", self, Random(self._reader_random.getrandbits(64)))
            for number in range(READERS)
        ]
        self._act_periodically()
        super()._inject_faults()

    def _act_periodically(self) -> None:
        if self.clients.network.faulty:  # until the island is healed
            self._reader_random.choice(self._readers).act()
            delay = 1 + int(self._reader_random.expovariate(1 / self.plan.write_ms))
            self.world.clock.after(delay, self._act_periodically)

    def _check_results(self) -> None:
        super()._check_results()
        history = self.seen.operations()
        broken = check_sessions(history, _position, writes=(WRITE,))
        if broken is not None:
            raise Violation("session", str(broken))
        for operation in history:
            if operation.method == READ and operation.returned is not None:
                self._check_value(operation)

    def _check_value(self, operation: Operation) -> None:
        answer: ReaderAnswer = operation.result
        chain = [position for position in self.global_log.chain if position <= answer.position]
        replay = ReferenceReplay(self.global_log.entries[position] for position in chain)
        value = replay.states.get(answer.counter, 0)
        if value != answer.value:
            raise Violation("one state", f"{operation}; the log says {value} as of then")


def answer_at(citizen: SimulatedCitizen, counter: str) -> ReaderAnswer:
    """The counter's value at `citizen`."""
    assert isinstance(citizen.application, ReplicaApplication)
    return ReaderAnswer(
        citizen.application.state.applied, counter, citizen.application.value(counter)
    )


def _position(operation: Operation) -> Position | None:
    found: Position = operation.result.position
    return found
