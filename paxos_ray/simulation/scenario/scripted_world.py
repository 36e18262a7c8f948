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
from paxos_ray.simulation.world.base import Make, Settings, World
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.describe import Look, describe_pulse
from paxos_ray.simulation.world.monitor import History, Watch

STORY = Settings(ping=100, timeout=1_000)
"""The default settings of scenarios: times that are easy to calculate with."""


class Unknown(Exception):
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


class Stage(World):
    """Citizens, and the messages between them.

    `flights` has all flights by name: the sender and a number (`a1`, `a2`, …; `b7.1` if the id ends
    in a digit). `untouched` are those that no command has delivered; while the stage is `running`,
    they are delivered automatically, and only those left at the end get a name. Then `tell` is
    called for important events only: new governments, new roles and outcomes.

    `cut` has pairs of ids: no message passes from the first to the second. While others run, those
    in `paused` do nothing, and those in `idle` load no snapshot.
    """

    def __init__(
        self,
        settings: Settings = STORY,
        make: Make = Legislator,
        tell: Callable[[str], None] | None = None,
    ) -> None:
        super().__init__(settings, self, make)
        self.tell = tell
        self.running = False
        self.history = History()
        checkers = invariants(self.history, settings, self.agenda, self.incarnations)
        self.watch = Watch(self.history, checkers)
        self.flights: dict[str, PulseFlight] = {}
        self.untouched: dict[int, PulseFlight] = {}
        self.snapshots: dict[str, Snapshot] = {}
        self.cut: set[tuple[str, str]] = set()
        self.paused: set[str] = set()
        self.idle: set[str] = set()
        self._looks: dict[int, Look] = {}
        self._given: dict[str, int] = {}  # flights by sender
        self._first: dict[str, str] = {}  # a pulse -> the name of its first flight
        self._flown = 0

    def detail(self, line: str) -> None:
        """Report an event that is not important enough while the stage is running."""
        if not self.running:
            self.say(line)

    # -- citizens ----------------------------------------------------------------------------

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """See `World.found`. Raises `Unknown`."""
        if self.citizens:
            raise Unknown(f"{id} cannot found the island: there is one")
        return super().found(id, seed, ahead_ms)

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        if (id, cookie) in self.incarnations:
            raise Unknown(f"there was a citizen {id} with the cookie {cookie} before")
        if id in self.citizens and self.citizens[id].alive:
            raise Unknown(f"{id} is alive")
        return super()._start(id, cookie, seed, ahead_ms)

    def who(self, id: str) -> SimulatedCitizen:
        """The current or last citizen with this id. Raises `Unknown`."""
        if id not in self.citizens:
            raise Unknown(f"there is no citizen {id}")
        return self.citizens[id]

    def alive(self, id: str) -> SimulatedCitizen:
        """The living citizen with this id. Raises `Unknown`."""
        who = self.who(id)
        if not who.alive:
            raise Unknown(f"{id} is dead")
        return who

    def stop(self, who: SimulatedCitizen) -> None:
        """See `World.stop`. A run does not deliver what it has sent; commands still can."""
        super().stop(who)
        for key in [key for key, f in self.untouched.items() if f.pulse.sender == who.id]:
            del self.untouched[key]

    # -- messages ----------------------------------------------------------------------------

    def flight(self, name: str) -> PulseFlight:
        """The flight with that name. `a~0` is the last of a, `a~1` the one before, and so on: such
        names remain valid when earlier commands are removed. Raises `Unknown`."""
        sender, _, back = name.partition("~")
        if back.isdecimal():
            name = flight_name(sender, self._given.get(sender, 0) - int(back))
        if name not in self.flights:
            raise Unknown(f"there is no pulse {name}")
        return self.flights[name]

    def take_up(self, flight: PulseFlight) -> None:
        """Leave the flight to commands: a run does not deliver it any more."""
        self.untouched.pop(flight.key, None)

    def deliver(self, flight: PulseFlight, to: str) -> Reply | None:
        """Deliver the request for `to`, perhaps again. Its reply is then in `flight.replies`; it is
        None if `to` is dead. Raises `Unknown`."""
        request = next((e.request for e in flight.pulse.envelopes if e.to == to), None)
        if request is None:
            raise Unknown(f"{flight.name} has no request for {to}")
        self.take_up(flight)
        who = self.citizens.get(to)
        if who is None or not who.alive:
            self.detail(f"{to} is dead")
            return None
        reply = who.legislator.receive(who.now, request)
        name = flight.add(to, reply)
        if self.tell and not self.running:
            self.tell(f"{name} answers {describe_reply(reply, reports=False)}")
        self._after_input(who)
        return reply

    def answer(self, flight: PulseFlight, names: Sequence[str] | None = None) -> None:
        """Pass the replies with these names to the sender, or else all. If there are several from
        one citizen, the first counts. All others are lost. Raises `Unknown`."""
        self.take_up(flight)
        if names is None:
            names = list(flight.replies)
        for name in names:
            if name not in flight.replies:
                raise Unknown(f"there is no reply {name} to {flight.name}")
        replies: dict[str, Reply | None] = {}
        for name in names:
            replies.setdefault(name.partition("/")[0], flight.replies[name])
        who = self.citizens[flight.pulse.sender]
        if not who.alive:
            self.detail(f"{who} is dead")
            return
        complete = {e.to: replies.get(e.to) for e in flight.pulse.envelopes}
        who.legislator.sent(who.now, flight.pulse, complete)
        self._after_input(who)

    def reaches(self, sender: str, to: str) -> bool:
        """Whether a message from `sender` to `to` arrives without an explicit command."""
        return (sender, to) not in self.cut

    def carry(self, flight: PulseFlight, to: Iterable[str] | None = None) -> None:
        """Deliver the requests to all recipients (or those in `to`) that can be reached, and pass
        the replies that arrive to the sender."""
        self.take_up(flight)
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
        self._flown += 1
        self.untouched[self._flown] = PulseFlight(pulse, self._flown)

    # -- snapshots ---------------------------------------------------------------------------

    def snapshot(self, donor: SimulatedCitizen) -> str:
        """Make a snapshot of the donor's application. Returns its name: `s1`, `s2`, and so on."""
        if not donor.stateful:
            raise Unknown(f"{donor} has no state")
        name = f"s{len(self.snapshots) + 1}"
        self.snapshots[name] = donor.application.state
        return name

    def restore(self, who: SimulatedCitizen, snapshot: str) -> bool:
        """Have `who` load the snapshot with that name; `s~0` is the last one. Returns False if its
        log does not continue from there. Raises `Unknown`."""
        back = snapshot.removeprefix("s~")
        if back != snapshot and back.isdecimal():
            snapshot = f"s{len(self.snapshots) - int(back)}"
        if snapshot not in self.snapshots:
            raise Unknown(f"there is no snapshot {snapshot}")
        if who.stateful:
            raise Unknown(f"{who} has its state already")
        return self._load(who, self.snapshots[snapshot])

    # -- after each input --------------------------------------------------------------------

    def observe(self, who: SimulatedCitizen) -> None:
        """Run the checkers, and report what is new."""
        before = len(self.history.governments)
        self.watch.observe(who)
        if self.tell:
            look = self._looks.setdefault(who.ordinal, Look())
            for line in look.news(who, self.history.governments[before:], self.running):
                self.tell(line)

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """Run the checkers for an outcome."""
        self.watch.settled(who, ticket, position)

    def _after_input(self, who: SimulatedCitizen) -> int | None:
        wakeup = super()._after_input(who)
        if not self.running:
            self.name_flights()
        return wakeup

    def name_flights(self) -> None:
        """Name the flights that have no name, and report them."""
        for flight in self.untouched.values():
            if flight.name:
                continue
            sender = flight.pulse.sender
            number = self._given[sender] = self._given.get(sender, 0) + 1
            flight.name = flight_name(sender, number)
            self.flights[flight.name] = flight
            first = self._first.setdefault(flight.pulse.id, flight.name)
            if first != flight.name:
                self.say(f"{sender} sends {first} again, as {flight.name}")
            elif self.tell:
                for line in describe_pulse(flight.pulse):
                    self.tell(f"{sender} sends {flight.name} {line}")


def flight_name(sender: str, number: int) -> str:
    """The name of a sender's flight with that number, from 1."""
    return f"{sender}.{number}" if sender[-1].isdigit() else f"{sender}{number}"
