"""An island in which explicit commands deliver each message.

A scenario decides which request of which pulse arrives, when and how often, and which replies reach
the sender. The same checkers run after each step as in random schedules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from paxos_ray.core.describe import describe_reply
from paxos_ray.core.government import Cookie
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Pulse, Reply
from paxos_ray.core.position import Position
from paxos_ray.simulation.schedules.schedule import invariants
from paxos_ray.simulation.world.application import Snapshot
from paxos_ray.simulation.world.base import CitizenSettings, MakeLegislator, World
from paxos_ray.simulation.world.citizen import OpenTicket, SimulatedCitizen
from paxos_ray.simulation.world.describe import ChangeDescriber, describe_pulse
from paxos_ray.simulation.world.monitor import GlobalLog, Monitor

SCENARIO_SETTINGS = CitizenSettings(ping=100, timeout=1_000)
"""The default settings of scenarios: times that are easy to calculate with."""


class UnknownReference(Exception):
    """A command refers to a citizen, pulse, reply or snapshot that does not exist. Nothing was
    changed."""


@dataclass(slots=True)
class PulseFlight:
    """A pulse that was sent, and the replies to it that have not reached the sender.

    If a pulse is sent again, that is another flight. `replies` are named by their sender: `b`, and
    if the request was delivered to it again, `b/2` and so on. `delivered` counts the deliveries by
    recipient.
    """

    pulse: Pulse
    key: int
    name: str = ""
    replies: dict[str, Reply] = field(default_factory=dict)
    delivered: dict[str, int] = field(default_factory=dict)

    def add(self, to: str, reply: Reply) -> str:
        """Add the reply to a delivery. Returns its name."""
        times = self.delivered[to] = self.delivered.get(to, 0) + 1
        name = to if times == 1 else f"{to}/{times}"
        self.replies[name] = reply
        return name


class ScriptedWorld(World):
    """Citizens, and the messages between them.

    `flights` has all flights by name: the sender and a number (`a1`, `a2`, …; `b7.1` if the id ends
    in a digit). `untouched` are those that no command has delivered; while the world is `running`,
    they are delivered automatically, and only those left at the end get a name. Then `trace` is
    called for important events only: new governments, new roles and outcomes.

    `cut` has pairs of ids: no message passes from the first to the second. While others run, those
    in `paused` do nothing, and those in `idle` load no snapshot.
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
        """See `World.found`. Raises `UnknownReference`."""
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
        """The current or last citizen with this id. Raises `UnknownReference`."""
        if id not in self.citizens:
            raise UnknownReference(f"there is no citizen {id}")
        return self.citizens[id]

    def alive(self, id: str) -> SimulatedCitizen:
        """The living citizen with this id. Raises `UnknownReference`."""
        citizen = self.citizen(id)
        if not citizen.alive:
            raise UnknownReference(f"{id} is dead")
        return citizen

    def stop(self, citizen: SimulatedCitizen) -> None:
        """See `World.stop`. A run does not deliver its pulses; commands still can."""
        super().stop(citizen)
        for key in [key for key, f in self.untouched.items() if f.pulse.sender == citizen.id]:
            del self.untouched[key]

    # -- messages ----------------------------------------------------------------------------

    def flight(self, name: str) -> PulseFlight:
        """The flight with that name. `a~0` is the last of a, `a~1` the one before, and so on: such
        names remain valid when earlier commands are removed. Raises `UnknownReference`."""
        sender, _, back = name.partition("~")
        if back.isdecimal():
            name = flight_name(sender, self._sent_by.get(sender, 0) - int(back))
        if name not in self.flights:
            raise UnknownReference(f"there is no pulse {name}")
        return self.flights[name]

    def withhold(self, flight: PulseFlight) -> None:
        """Leave the flight to commands: a run does not deliver it any more."""
        self.untouched.pop(flight.key, None)

    def deliver(self, flight: PulseFlight, to: str) -> Reply | None:
        """Deliver the request for `to`, perhaps again. Its reply is then in `flight.replies`; it is
        None if `to` is dead. Raises `UnknownReference`."""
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
        """Pass the replies with these names to the sender, or else all. If there are several from
        one citizen, the first counts. All others are lost. Raises `UnknownReference`."""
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
        """Whether a message from `sender` to `to` arrives without an explicit command."""
        return (sender, to) not in self.cut

    def carry(self, flight: PulseFlight, to: Iterable[str] | None = None) -> None:
        """Deliver the requests to all recipients (or those in `to`) that can be reached, and pass
        the replies that arrive to the sender."""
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
        """Make a snapshot of the donor's application. Returns its name: `s1`, `s2`, and so on."""
        if not donor.stateful:
            raise UnknownReference(f"{donor} has no state")
        name = f"s{len(self.snapshots) + 1}"
        self.snapshots[name] = donor.application.state
        return name

    def restore(self, citizen: SimulatedCitizen, snapshot: str) -> bool:
        """Have `citizen` load the snapshot with that name; `s~0` is the last one. Returns False if
        its log does not continue from there. Raises `UnknownReference`."""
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
        """Name the flights that have no name, and report them."""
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
    """The name of a sender's flight with that number, from 1."""
    return f"{sender}.{number}" if sender[-1].isdigit() else f"{sender}{number}"
