"""An island in which explicit commands deliver each message.

A scenario decides which request of which pulse arrives, when and how often, and which replies reach
the sender. The same checkers run after each step as in random schedules.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from paxos_ray.core.government import Cookie
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Pulse, Reply
from paxos_ray.core.position import Position
from tests.simulator.schedules.schedule import invariants
from tests.simulator.world.application import Snapshot
from tests.simulator.world.base import CitizenSettings, MakeLegislator, World
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.describe import ChangeDescriber, describe_pulse
from tests.simulator.world.monitor import GlobalLog, Monitor
from tests.simulator.world.protocol_text import describe_reply

SCENARIO_SETTINGS = CitizenSettings(ping=100, timeout=1_000)
"""The default scenario settings, with round numbers for easy arithmetic."""


class UnknownReference(Exception):
    """A command refers to a citizen, pulse, reply or snapshot that does not exist.

    The command had no effect.
    """


@dataclass(slots=True)
class PulseFlight:
    """One transmission of a pulse, and the replies that have not reached the sender.

    Resending a pulse creates a new flight. `replies` are named after the citizen that sent them:
    `b`, then `b/2` and so on if the request is redelivered. `delivered` counts deliveries by
    recipient.
    """

    pulse: Pulse
    key: int
    name: str = ""
    replies: dict[str, Reply] = field(default_factory=dict)
    delivered: dict[str, int] = field(default_factory=dict)

    def add(self, to: str, reply: Reply) -> str:
        """Record the reply to a delivery and return the reply's name."""
        times = self.delivered[to] = self.delivered.get(to, 0) + 1
        name = to if times == 1 else f"{to}/{times}"
        self.replies[name] = reply
        return name


class ScriptedWorld(World):
    """Citizens and the messages between them.

    Attributes:
        flights: All flights by name. A name is the sender plus a number: `a1`, `a2` and so on, or
            `b7.1` if the ID ends in a digit.
        untouched: The flights that no command has delivered.
        running: While true, untouched flights are delivered automatically, and only those left at
            the end are named. `trace` is called only for important events: new governments, new
            roles and outcomes.
        cut: Pairs of IDs. Messages from the first to the second are blocked.
        paused: The citizens that do nothing during a run.
        idle: The citizens that do not load snapshots during a run.
    """

    def __init__(
        self,
        settings: CitizenSettings = SCENARIO_SETTINGS,
        make: MakeLegislator = Legislator,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        super().__init__(settings, self, make)
        self.trace = trace
        self.running = False
        self.global_log = GlobalLog()
        checkers = invariants(self.global_log, settings, self.clock, self.incarnations)
        self.monitor = Monitor(self.global_log, checkers)
        self.flights: dict[str, PulseFlight] = {}
        self.untouched: dict[int, PulseFlight] = {}
        self.snapshots: dict[str, Snapshot] = {}
        self.cut: set[tuple[str, str]] = set()
        self.paused: set[str] = set()
        self.idle: set[str] = set()
        self._describers: dict[int, ChangeDescriber] = {}
        self._sent_by: dict[str, int] = {}  # flights by sender
        self._first_flights: dict[str, str] = {}  # a pulse -> the name of its first flight
        self._sent = 0

    def detail(self, line: str) -> None:
        """Report a minor event, unless the world is running."""
        if not self.running:
            self.report(line)

    # -- citizens ----------------------------------------------------------------------------

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """See `World.found`. Raises `UnknownReference` if the island already exists."""
        if self.citizens:
            raise UnknownReference(f"{id} cannot found the island: there is one")
        return super().found(id, seed, ahead_ms)

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        if (id, cookie) in self.incarnations:
            raise UnknownReference(f"there was a citizen {id} with the cookie {cookie} before")
        if id in self.citizens and self.citizens[id].alive:
            raise UnknownReference(f"{id} is alive")
        return super()._start(id, cookie, seed, ahead_ms)

    def citizen(self, id: str) -> SimulatedCitizen:
        """Return the most recent citizen with this ID, or raise `UnknownReference`."""
        if id not in self.citizens:
            raise UnknownReference(f"there is no citizen {id}")
        return self.citizens[id]

    def alive(self, id: str) -> SimulatedCitizen:
        """Return the live citizen with this ID, or raise `UnknownReference`."""
        citizen = self.citizen(id)
        if not citizen.alive:
            raise UnknownReference(f"{id} is dead")
        return citizen

    def stop(self, citizen: SimulatedCitizen) -> None:
        """See `World.stop`. From now on, only commands deliver the citizen's pulses."""
        super().stop(citizen)
        for key in [key for key, f in self.untouched.items() if f.pulse.sender == citizen.id]:
            del self.untouched[key]

    # -- messages ----------------------------------------------------------------------------

    def flight(self, name: str) -> PulseFlight:
        """Return the named flight, or raise `UnknownReference`.

        `a~0` is the latest flight from `a`, `a~1` the one before it, and so on. These relative
        names stay valid when earlier commands are removed.
        """
        sender, _, back = name.partition("~")
        if back.isdecimal():
            name = flight_name(sender, self._sent_by.get(sender, 0) - int(back))
        if name not in self.flights:
            raise UnknownReference(f"there is no pulse {name}")
        return self.flights[name]

    def withhold(self, flight: PulseFlight) -> None:
        """Exclude a flight from runs so that only commands deliver it."""
        self.untouched.pop(flight.key, None)

    def deliver(self, flight: PulseFlight, to: str) -> Reply | None:
        """Deliver or redeliver the request for `to`, adding the reply to `flight.replies`.

        Returns the reply, or None if `to` is dead. Raises `UnknownReference` if there is no such
        request.
        """
        request = next((e.request for e in flight.pulse.envelopes if e.to == to), None)
        if request is None:
            raise UnknownReference(f"{flight.name} has no request for {to}")
        self.withhold(flight)
        citizen = self.citizens.get(to)
        if citizen is None or not citizen.alive:
            self.detail(f"{to} is dead")
            return None
        reply = citizen.legislator.receive(citizen.now, request)
        name = flight.add(to, reply)
        if self.trace and not self.running:
            self.trace(f"{name} answers {describe_reply(reply, reports=False)}")
        self._after_input(citizen)
        return reply

    def answer(self, flight: PulseFlight, names: Sequence[str] | None = None) -> None:
        """Pass the named replies (by default, all of them) to the sender.

        Only the first reply from each citizen counts. All other replies are lost. Raises
        `UnknownReference` for an unknown name.
        """
        self.withhold(flight)
        if names is None:
            names = list(flight.replies)
        for name in names:
            if name not in flight.replies:
                raise UnknownReference(f"there is no reply {name} to {flight.name}")
        replies: dict[str, Reply | None] = {}
        for name in names:
            replies.setdefault(name.partition("/")[0], flight.replies[name])
        citizen = self.citizens[flight.pulse.sender]
        if not citizen.alive:
            self.detail(f"{citizen} is dead")
            return
        complete = {e.to: replies.get(e.to) for e in flight.pulse.envelopes}
        citizen.legislator.sent(citizen.now, flight.pulse, complete)
        self._after_input(citizen)

    def reaches(self, sender: str, to: str) -> bool:
        """Return whether messages from `sender` reach `to` without an explicit command."""
        return (sender, to) not in self.cut

    def carry(self, flight: PulseFlight, to: Iterable[str] | None = None) -> None:
        """Deliver a flight's requests, and pass the replies that get through to the sender.

        Requests go to all reachable recipients, or only to those in `to` if it is given.
        """
        self.withhold(flight)
        sender, names = flight.pulse.sender, []
        wanted = None if to is None else list(to)
        for envelope in flight.pulse.envelopes:
            other = envelope.to
            if (wanted is None or other in wanted) and self.reaches(sender, other):
                arrived = self.deliver(flight, other) is not None
                if arrived and self.reaches(other, sender):
                    names.append(list(flight.replies)[-1])
        self.answer(flight, names)

    def _send(self, pulse: Pulse) -> None:
        self._sent += 1
        self.untouched[self._sent] = PulseFlight(pulse, self._sent)

    # -- snapshots ---------------------------------------------------------------------------

    def snapshot(self, donor: SimulatedCitizen) -> str:
        """Snapshot the donor's application and return the name: `s1`, `s2`, and so on."""
        if not donor.stateful:
            raise UnknownReference(f"{donor} has no state")
        name = f"s{len(self.snapshots) + 1}"
        self.snapshots[name] = donor.application.state
        return name

    def restore(self, citizen: SimulatedCitizen, snapshot: str) -> bool:
        """Have `citizen` load the named snapshot, where `s~0` is the latest.

        Returns False if the citizen's log does not continue from the snapshot. Raises
        `UnknownReference` if there is no such snapshot or the citizen already has its state.
        """
        back = snapshot.removeprefix("s~")
        if back != snapshot and back.isdecimal():
            snapshot = f"s{len(self.snapshots) - int(back)}"
        if snapshot not in self.snapshots:
            raise UnknownReference(f"there is no snapshot {snapshot}")
        if citizen.stateful:
            raise UnknownReference(f"{citizen} has its state already")
        return self._load(citizen, self.snapshots[snapshot])

    # -- after each input --------------------------------------------------------------------

    def observe(self, citizen: SimulatedCitizen) -> None:
        """Run the checkers, and report the citizen's changes."""
        before = len(self.global_log.governments)
        self.monitor.observe(citizen)
        if self.trace:
            describer = self._describers.setdefault(citizen.ordinal, ChangeDescriber())
            for line in describer.describe_changes(
                citizen, self.global_log.governments[before:], self.running
            ):
                self.trace(line)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Run the checkers for an outcome."""
        self.monitor.settled(citizen, ticket, position)

    def _after_input(self, citizen: SimulatedCitizen) -> int | None:
        wakeup = super()._after_input(citizen)
        if not self.running:
            self.name_flights()
        return wakeup

    def name_flights(self) -> None:
        """Name and report any unnamed flights."""
        for flight in self.untouched.values():
            if flight.name:
                continue
            sender = flight.pulse.sender
            number = self._sent_by[sender] = self._sent_by.get(sender, 0) + 1
            flight.name = flight_name(sender, number)
            self.flights[flight.name] = flight
            first = self._first_flights.setdefault(flight.pulse.id, flight.name)
            if first != flight.name:
                self.report(f"{sender} sends {first} again, as {flight.name}")
            elif self.trace:
                for line in describe_pulse(flight.pulse):
                    self.trace(f"{sender} sends {flight.name} {line}")


def flight_name(sender: str, number: int) -> str:
    """Return the name of a sender's flight. Numbers start at 1."""
    return f"{sender}.{number}" if sender[-1].isdigit() else f"{sender}{number}"
