"""The base of all simulated islands: citizens, their clocks, and input handling.

`RandomWorld` delivers messages over a random network, and `ScriptedWorld` on explicit commands. In
both, a citizen does the same things after each input: it sends any pulses that are due, is checked,
applies its committed entries, and reports its ticket outcomes.
"""

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Protocol

from paxos_ray.core.government import Citizen, Cookie, Republic
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Pulse, Receipt
from paxos_ray.core.position import Position
from tests.simulator.world.application import Application
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.clock import VirtualClock
from tests.simulator.world.describe import describe_outcome
from tests.simulator.world.monitor import Violation

REPUBLIC = "island"
"""The cluster ID, which is also the founder's incarnation ID."""

type MakeLegislator = Callable[..., Legislator]


@dataclass(frozen=True, slots=True)
class CitizenSettings:
    """The `Legislator` options shared by all citizens.

    Sizes are in seats, entries or bytes, and times are in milliseconds. None selects the
    Legislator's default.
    """

    parliament_size: int = 5
    parliament_floor: int = 3
    ping: int = 50
    timeout: int = 250
    batch_entries: int = 100
    batch_bytes: int = 1 << 20
    catch_up_entries: int = 100
    catch_up_bytes: int = 1 << 20
    queue_bytes: int = 1 << 20
    log_bytes: int = 1 << 30
    acclimation: int | None = None
    max_stretch: int = 1
    absence_bytes: int = 1

    @property
    def odd_floor(self) -> int:
        """The effective floor. Parliament sizes are odd, so an even floor is rounded up."""
        return self.parliament_floor | 1


class Observer(Protocol):
    """Receives a world's events. One example is `Monitor`, which runs the checkers."""

    def observe(self, citizen: SimulatedCitizen) -> None:
        """Called after `citizen` receives an input and sends any pulses that are due."""

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Called when `citizen` reports a ticket's outcome: a position, or None for "retry"."""


class World:
    """The citizens of a simulated island.

    Attributes:
        citizens: The current or most recent citizen for each ID.
        incarnations: Every citizen that ever existed, keyed by ID and incarnation ID.
        trace: If set, called with a line of text for each event.
        application: The application class that citizens run.
    """

    def __init__(
        self, settings: CitizenSettings, observer: Observer, make: MakeLegislator = Legislator
    ) -> None:
        self.clock = VirtualClock()
        self.settings = settings
        self.observer = observer
        self.make = make
        self.application: type[Application] = Application
        self.trace: Callable[[str], None] | None = None
        self.citizens: dict[str, SimulatedCitizen] = {}
        self.incarnations: dict[tuple[str, object], SimulatedCitizen] = {}
        self._starts = 0

    def log_command(self, command: str, *arguments: object) -> None:
        """Called with each action, as a scenario command, before it takes effect."""

    def report(self, line: str) -> None:
        """Report an event."""
        if self.trace:
            self.trace(line)

    # -- citizens ----------------------------------------------------------------------------

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """Start the first citizen, which founds the island. See `launch` for the arguments."""
        seed, ahead_ms = self._seed_and_offset(seed, ahead_ms)
        self.log_command("found", id, f"seed={seed}", f"ahead={ahead_ms}")
        citizen = self._start(id, REPUBLIC, seed, ahead_ms)
        citizen.legislator.bootstrap(citizen.now, REPUBLIC, {})
        self._after_input(citizen)
        return citizen

    def launch(
        self,
        id: str,
        cookie: Cookie | None = None,
        seed: int | None = None,
        ahead_ms: int | None = None,
        republic: Republic = REPUBLIC,
    ) -> SimulatedCitizen:
        """Start a citizen that waits to be added to the island.

        The world chooses a value for any argument that is None.

        Args:
            id: An ID that is not in use.
            cookie: The citizen's incarnation ID.
            seed: The Legislator's random seed.
            ahead_ms: How far its clock is ahead of the island's.
            republic: The cluster ID that it expects.
        """
        seed, ahead_ms = self._seed_and_offset(seed, ahead_ms)
        cookie = f"{id}.{len(self.incarnations)}" if cookie is None else cookie
        self.log_command("join", id, f"cookie={cookie}", f"seed={seed}", f"ahead={ahead_ms}")
        citizen = self._start(id, cookie, seed, ahead_ms)
        citizen.legislator.join(citizen.now, republic, cookie)
        self._after_input(citizen)
        return citizen

    def _seed_and_offset(self, seed: int | None, ahead_ms: int | None) -> tuple[int, int]:
        return 1 + len(self.incarnations) if seed is None else seed, ahead_ms or 0

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        assert id not in self.citizens or not self.citizens[id].alive
        legislator = self.make(id, seed=seed, **asdict(self.settings))
        ordinal = self._starts
        self._starts += 1
        citizen = SimulatedCitizen(
            id, legislator, self.clock, ahead_ms, ordinal, self.application()
        )
        citizen.cookie = cookie
        self.citizens[id] = self.incarnations[(id, cookie)] = citizen
        return citizen

    def living(self) -> Iterator[SimulatedCitizen]:
        """Return the live citizens, in the order in which their IDs were first used."""
        return (citizen for citizen in self.citizens.values() if citizen.alive)

    def stop(self, citizen: SimulatedCitizen) -> None:
        """Kill a citizen's process. Its memory is lost; messages that it has sent are not."""
        self.log_command("crash", citizen)
        citizen.alive = False
        citizen.tickets.clear()

    # -- inputs ------------------------------------------------------------------------------

    def tick(self, citizen: SimulatedCitizen) -> None:
        """Tick `citizen`, unless it is dead or paused."""
        if citizen.alive and not citizen.paused:
            self.log_command("tick", citizen)
            citizen.legislator.tick(citizen.now)
            self._after_input(citizen)

    def hint(self, citizen: SimulatedCitizen, dead: str) -> None:
        """Tell `citizen`, truthfully or not, that the citizen with ID `dead` has died."""
        if citizen.alive and not citizen.paused:
            self.log_command("hint", citizen, dead)
            citizen.legislator.unreachable(citizen.now, dead)
            self._after_input(citizen)

    def enqueue(self, citizen: SimulatedCitizen, body: bytes) -> Receipt:
        """Propose an entry to `citizen`."""
        self.log_command("enqueue", citizen, body)
        receipt = citizen.legislator.enqueue(citizen.now, REPUBLIC, body)
        return self._submitted(citizen, receipt, "write", body)

    def confirm(self, citizen: SimulatedCitizen, floor: Position) -> Receipt:
        """Read from `citizen`. The checkers require a result at least as recent as `floor`."""
        self.log_command("confirm", citizen)
        return self._submitted(citizen, citizen.legislator.confirm(citizen.now), "read", floor)

    def embark(
        self, citizen: SimulatedCitizen, newcomer: SimulatedCitizen, acclimated: bool = False
    ) -> Receipt:
        """Ask `citizen` to add `newcomer`. Set `acclimated` if it needs no snapshot."""
        self.log_command("embark", citizen, newcomer, *(["acclimated"] if acclimated else []))
        if newcomer.descriptor is None:
            assert newcomer.cookie is not None
            newcomer.descriptor = Citizen(id=newcomer.id, properties={}, cookie=newcomer.cookie)
        receipt = citizen.legislator.embark(citizen.now, REPUBLIC, newcomer.descriptor, acclimated)
        return self._submitted(citizen, receipt, "embark", newcomer)

    def emigrate(self, citizen: SimulatedCitizen, leaving: SimulatedCitizen) -> Receipt:
        """Ask `citizen` to remove `leaving` from the island."""
        self.log_command("emigrate", citizen, leaving)
        receipt = citizen.legislator.emigrate(citizen.now, leaving.id)
        return self._submitted(citizen, receipt, "emigrate", leaving)

    def hand_over(self, citizen: SimulatedCitizen, successor: SimulatedCitizen) -> None:
        """Hint to `citizen` that `successor` should lead."""
        self.log_command("hand_over", citizen, successor)
        citizen.legislator.hand_over(citizen.now, successor.id)
        self._after_input(citizen)

    def _submitted(
        self, citizen: SimulatedCitizen, receipt: Receipt, kind: str, subject: object
    ) -> Receipt:
        if receipt.ticket is not None:
            ticket = OpenTicket(kind, subject, receipt.ticket, self.clock.now)
            citizen.tickets[ticket.number] = ticket
        if not receipt.accepted:
            other = receipt.leader not in (None, citizen.id)
            redirect = f"; ask {receipt.leader}" if other else ""
            self.report(f"{citizen} refuses: {receipt.why}{redirect}")
        elif receipt.why:
            self.report(f"{citizen} says: {receipt.why}")
        self._after_input(citizen)
        return receipt

    def _load(self, citizen: SimulatedCitizen, snapshot: object) -> bool:
        """Have `citizen` load a snapshot. Returns False if its log does not continue from there."""
        if not citizen.restore(snapshot):
            return False
        citizen.legislator.acclimate(citizen.now)
        self._after_input(citizen)
        return True

    # -- after each input --------------------------------------------------------------------

    def _after_input(self, citizen: SimulatedCitizen) -> int | None:
        """Let `citizen` send, then check it, apply its entries and report its outcomes.

        Returns the time of its next tick, on its own clock.
        """
        legislator, now = citizen.legislator, citizen.now
        # Rely only on `wakeup` to decide whether there is something to send, so that bugs in it are
        # exposed.
        while (wakeup := legislator.wakeup) is not None and wakeup <= now:
            pulse = legislator.outbox()
            if pulse is None:
                break
            self._send(pulse)
        self._observe(citizen)
        self._apply(citizen)
        for number, position in legislator.outcomes():
            ticket = citizen.tickets.pop(number, None)
            ticket = ticket or OpenTicket("unknown", None, number, self.clock.now)
            if self.trace:
                self.trace(f"{citizen} reports: {describe_outcome(ticket, position)}")
            self._settled(citizen, ticket, position)
        return wakeup

    def _send(self, pulse: Pulse) -> None:
        """Transmit a pulse that a citizen has sent."""
        raise NotImplementedError

    def _observe(self, citizen: SimulatedCitizen) -> None:
        """Pass a citizen to the observer."""
        self.observer.observe(citizen)

    def _settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Pass the outcome of a ticket to the observer."""
        self.observer.settled(citizen, ticket, position)

    def _apply(self, citizen: SimulatedCitizen) -> None:
        if citizen.stateful and citizen.application.state.applied != citizen.top:
            apply(citizen)


def apply(citizen: SimulatedCitizen) -> None:
    """Apply the citizen's committed entries. Raises `Violation` if any are missing."""
    missing = citizen.application.apply(citizen.unapplied())
    if missing is not None:
        detail = (
            f"{citizen} has applied {citizen.application.state.applied}, not {missing.position}"
        )
        raise Violation("nothing unapplied is let go", detail)
