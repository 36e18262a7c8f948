"""What all simulated islands have in common: citizens, their clocks, and what follows each input.

`Island` moves messages by a random network, `Stage` by explicit commands. In both, the same happens
after each input to a citizen: it sends what is due, is checked, applies what it has committed, and
reports the outcomes of its tickets.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Protocol

from paxos_ray.core.government import Citizen, Cookie, Republic
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Pulse, Receipt
from paxos_ray.core.position import Position
from paxos_ray.simulation.world.application import Application
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.clock import Agenda
from paxos_ray.simulation.world.describe import describe_outcome
from paxos_ray.simulation.world.monitor import Violation

REPUBLIC = "island"
"""The cluster id, which is also the founder's incarnation id."""

Make = Callable[..., Legislator]


@dataclass(frozen=True, slots=True)
class Settings:
    """Options of `Legislator` for all citizens: sizes in seats, entries and bytes, times in ms.
    None is the Legislator's default."""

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

    @property
    def odd_floor(self) -> int:
        """The floor that has an effect: parliaments are odd, so an even one is rounded up."""
        return self.parliament_floor | 1


class Observer(Protocol):
    """Is informed of what happens in a world. `Watch`, which runs the checkers, is one."""

    def observe(self, who: SimulatedCitizen) -> None:
        """`who` has received an input and sent what was due."""

    def settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """`who` has reported the outcome of a ticket: its position, or None for "retry"."""


class World:
    """The citizens of a simulated island.

    `citizens` has the current or last citizen of each id; `incarnations` all that ever lived, by
    id and incarnation id. `tell` is called with a line of text for each event, if it is set.
    `application` is the class of the application that citizens run.
    """

    def __init__(self, settings: Settings, observer: Observer, make: Make = Legislator) -> None:
        self.agenda = Agenda()
        self.settings = settings
        self.observer = observer
        self.make = make
        self.application: type[Application] = Application
        self.tell: Callable[[str], None] | None = None
        self.citizens: dict[str, SimulatedCitizen] = {}
        self.incarnations: dict[tuple[str, object], SimulatedCitizen] = {}
        self._starts = 0

    def log(self, command: str, *arguments: object) -> None:
        """Called with each command before it takes effect, in the terms of scenarios."""

    def say(self, line: str) -> None:
        """Report an event."""
        if self.tell:
            self.tell(line)

    # -- citizens ----------------------------------------------------------------------------

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """Start the first citizen, which founds the island. For its seed and clock see `launch`."""
        seed, ahead_ms = self._chosen(seed, ahead_ms)
        self.log("found", id, f"seed={seed}", f"ahead={ahead_ms}")
        who = self._start(id, REPUBLIC, seed, ahead_ms)
        who.legislator.bootstrap(who.now, REPUBLIC, {})
        self._after_input(who)
        return who

    def launch(
        self,
        id: str,
        cookie: Cookie | None = None,
        seed: int | None = None,
        ahead_ms: int | None = None,
        republic: Republic = REPUBLIC,
    ) -> SimulatedCitizen:
        """Start a citizen that waits to be added to the island, under an id that is free.

        `cookie` is its incarnation id, `republic` the cluster id that it expects. Its clock is
        ahead of the island's by `ahead_ms`. What is not given is chosen by the world."""
        seed, ahead_ms = self._chosen(seed, ahead_ms)
        cookie = f"{id}.{len(self.incarnations)}" if cookie is None else cookie
        self.log("join", id, f"cookie={cookie}", f"seed={seed}", f"ahead={ahead_ms}")
        who = self._start(id, cookie, seed, ahead_ms)
        who.legislator.join(who.now, republic, cookie)
        self._after_input(who)
        return who

    def _chosen(self, seed: int | None, ahead_ms: int | None) -> tuple[int, int]:
        return 1 + len(self.incarnations) if seed is None else seed, ahead_ms or 0

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        assert id not in self.citizens or not self.citizens[id].alive
        legislator = self.make(id, seed=seed, **asdict(self.settings))
        ordinal = self._starts
        self._starts += 1
        who = SimulatedCitizen(id, legislator, self.agenda, ahead_ms, ordinal, self.application())
        who.cookie = cookie
        self.citizens[id] = self.incarnations[(id, cookie)] = who
        return who

    def living(self) -> Iterator[SimulatedCitizen]:
        """All citizens that are alive, in the order in which their ids were first used."""
        return (who for who in self.citizens.values() if who.alive)

    def stop(self, who: SimulatedCitizen) -> None:
        """Kill a citizen's process. Its memory is lost; messages that it has sent are not."""
        self.log("crash", who)
        who.alive = False
        who.tickets.clear()

    # -- inputs ------------------------------------------------------------------------------

    def tick(self, who: SimulatedCitizen) -> None:
        """Have `who` do what is due."""
        if who.alive and not who.paused:
            self.log("tick", who)
            who.legislator.tick(who.now)
            self._after_input(who)

    def hint(self, who: SimulatedCitizen, dead: str) -> None:
        """Report to `who` that the citizen with the id `dead` is dead, whether it is or not."""
        if who.alive and not who.paused:
            self.log("hint", who, dead)
            who.legislator.unreachable(who.now, dead)
            self._after_input(who)

    def enqueue(self, who: SimulatedCitizen, body: bytes) -> Receipt:
        """Propose an entry at `who`."""
        self.log("enqueue", who, body)
        return self._asked(who, who.legislator.enqueue(who.now, REPUBLIC, body), "write", body)

    def confirm(self, who: SimulatedCitizen, floor: Position) -> Receipt:
        """Read at `who`. The checkers require an answer that reflects the log up to `floor`."""
        self.log("confirm", who)
        return self._asked(who, who.legislator.confirm(who.now), "read", floor)

    def embark(
        self, who: SimulatedCitizen, newcomer: SimulatedCitizen, acclimated: bool = False
    ) -> Receipt:
        """Ask `who` to add `newcomer` to the island; `acclimated` if it needs no snapshot."""
        self.log("embark", who, newcomer, *(["acclimated"] if acclimated else []))
        if newcomer.citizen is None:
            assert newcomer.cookie is not None
            newcomer.citizen = Citizen(id=newcomer.id, properties={}, cookie=newcomer.cookie)
        receipt = who.legislator.embark(who.now, REPUBLIC, newcomer.citizen, acclimated)
        return self._asked(who, receipt, "embark", newcomer)

    def emigrate(self, who: SimulatedCitizen, leaving: SimulatedCitizen) -> Receipt:
        """Ask `who` to remove `leaving` from the island."""
        self.log("emigrate", who, leaving)
        receipt = who.legislator.emigrate(who.now, leaving.id)
        return self._asked(who, receipt, "emigrate", leaving)

    def hand_over(self, who: SimulatedCitizen, successor: SimulatedCitizen) -> None:
        """Hint to `who` that `successor` should lead."""
        self.log("hand_over", who, successor)
        who.legislator.hand_over(who.now, successor.id)
        self._after_input(who)

    def _asked(
        self, who: SimulatedCitizen, receipt: Receipt, kind: str, subject: object
    ) -> Receipt:
        if receipt.ticket is not None:
            who.tickets[receipt.ticket] = Ticket(kind, subject, receipt.ticket, self.agenda.now)
        if not receipt.accepted:
            other = receipt.leader not in (None, who.id)
            self.say(f"{who} refuses: {receipt.why}" + (f"; ask {receipt.leader}" if other else ""))
        elif receipt.why:
            self.say(f"{who} says: {receipt.why}")
        self._after_input(who)
        return receipt

    def _load(self, who: SimulatedCitizen, snapshot: object) -> bool:
        """Have `who` load a snapshot. Returns False if its log does not continue from there."""
        if not who.restore(snapshot):
            return False
        who.legislator.acclimate(who.now)
        self._after_input(who)
        return True

    # -- after each input --------------------------------------------------------------------

    def _after_input(self, who: SimulatedCitizen) -> int | None:
        """See the top of this file. Returns when `who` wants its next tick, by its own clock."""
        legislator, now = who.legislator, who.now
        # Only `wakeup` decides whether there is something to send: if it is wrong, a checker sees.
        while (wakeup := legislator.wakeup) is not None and wakeup <= now:
            pulse = legislator.outbox()
            if pulse is None:
                break
            self._send(pulse)
        self._observe(who)
        self._apply(who)
        for number, position in legislator.outcomes():
            ticket = who.tickets.pop(number, None)
            ticket = ticket or Ticket("unknown", None, number, self.agenda.now)
            if self.tell:
                self.tell(f"{who} reports: {describe_outcome(ticket, position)}")
            self._settled(who, ticket, position)
        return wakeup

    def _send(self, pulse: Pulse) -> None:
        """A citizen has sent this pulse."""
        raise NotImplementedError

    def _observe(self, who: SimulatedCitizen) -> None:
        """Have a citizen checked."""
        self.observer.observe(who)

    def _settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        """A citizen has reported the outcome of a ticket."""
        self.observer.settled(who, ticket, position)

    def _apply(self, who: SimulatedCitizen) -> None:
        if who.stateful and who.application.state.applied != who.top:
            apply(who)


def apply(who: SimulatedCitizen) -> None:
    """Apply what `who` has committed. Raises `Violation` if the log lacks some of it."""
    missing = who.application.apply(who.fresh())
    if missing is not None:
        detail = f"{who} has applied {who.application.state.applied}, not {missing.position}"
        raise Violation("nothing unapplied is let go", detail)
