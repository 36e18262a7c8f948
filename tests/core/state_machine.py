"""A hypothesis state machine that controls every message of an island, using scenario commands."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any, ClassVar, TypeVar

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from paxos_ray.core.government import Government
from tests.simulator.scenario import RULE
from tests.simulator.scenario.commands import Script
from tests.simulator.scenario.scripted_world import PulseFlight
from tests.simulator.schedules.fault_budget import known_governments, may_stop
from tests.simulator.schedules.liveness import HEALING_PINGS, LivenessChecker
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.monitor import Violation

PLACE = st.integers(0, 11)  # selects one of several, counted from the last
ASIDE = st.sampled_from((0, 0, 1, 2, 4, 8, 3, 5, 6))  # bit mask of those to leave out
WRITE_KIND = st.sampled_from(("nothing", "entry", "change"))
MILLISECONDS = st.sampled_from((1, 25, 100, 400))
RECENT = 12  # how many of the latest flights can still be delivered
CROWD = 7  # no citizen joins an island of this size
NAMES = "abcdefghij"
CHANGES = ("embark", "emigrate")
PING, TIMEOUT = 100, 400

Item = TypeVar("Item")


class IslandMachine(RuleBasedStateMachine):
    """An error gets a note with all commands so far, as the text of a scenario.

    Rules select citizens by small numbers. 0 is the last of a list, so a failure shrinks to that
    one. `plant` plants a bug after the island was founded: a failure during the founding would
    prove nothing about the rules."""

    plant: ClassVar[Callable[[pytest.MonkeyPatch], None] | None] = None

    def __init__(self) -> None:
        super().__init__()
        self.script = Script()
        self.commands: list[str] = []
        self.entries = 0
        self.failed = False
        self.patch = pytest.MonkeyPatch()
        self.finished: list[str] = []  # names of flights whose sender has its results

    def do(self, command: str) -> None:
        """Carry out one command."""
        self.commands.append(command.strip())
        try:
            self.script.do(command)
        except Exception as error:
            self.add_scenario_note(error)
            raise

    def add_scenario_note(self, error: Exception) -> None:
        """Add the commands so far to the error, in the format of `tests/scenarios`."""
        self.failed = True
        what = str(error).splitlines()[0] if str(error) else type(error).__name__
        error.add_note("\n".join([f"Found by hypothesis: {what}", "", *self.commands, RULE]))

    # -- citizens and messages -----------------------------------------------------------

    @property
    def living(self) -> list[SimulatedCitizen]:
        """All living citizens. The founder is last, so that failures shrink to it."""
        return list(self.script.world.living())[::-1]

    @property
    def leaders(self) -> list[SimulatedCitizen]:
        """Living citizens that consider themselves leader, the newest government last."""
        leading = [citizen for citizen in self.living if citizen.leads]
        return sorted(leading, key=lambda citizen: next(known_governments(citizen)).number)

    @property
    def stateless(self) -> list[SimulatedCitizen]:
        """Living citizens that lack the application's state."""
        return [citizen for citizen in self.living if not citizen.stateful]

    @property
    def unused(self) -> list[str]:
        """Ids of dead citizens, and the first id that was never used."""
        known = self.script.world.citizens
        free = [id for id in NAMES if id not in known]
        return [*(id for id, citizen in known.items() if not citizen.alive), *free[:1]]

    @property
    def under_way(self) -> list[PulseFlight]:
        """The latest flights whose sender still waits for the results."""
        flights = self.script.world.flights
        return [flight for name, flight in flights.items() if name not in self.finished][-RECENT:]

    @property
    def done(self) -> list[PulseFlight]:
        """The latest completed flights. Their messages can be delivered again."""
        return [self.script.world.flights[name] for name in self.finished[-RECENT // 2 :]]

    def may_stop(self, citizen: SimulatedCitizen) -> bool:
        """Whether the island survives the loss of this citizen. See the simulator's nemesis."""
        world = self.script.world

        def under_way() -> Iterator[object]:
            for flight in [*self.done, *self.under_way]:
                yield from (envelope.request for envelope in flight.pulse.envelopes)
                yield from flight.replies.values()

        place: Any = SimpleNamespace(
            living=world.living,
            citizens=world.citizens,
            settings=world.settings,
            durable_government=lambda _: None,
            network=SimpleNamespace(in_flight=under_way),
        )
        return may_stop(place, citizen)

    # -- the founding --------------------------------------------------------------------

    @initialize(
        size=st.sampled_from((3, 1, 3, 4, 5)),
        limit=st.sampled_from((100, 1, 2)),
        seats=st.sampled_from((5, 3)),
        floor=st.sampled_from((3, 1)),
        ahead=st.sampled_from((0, 0, 90, 700)),
    )
    def found(self, size: int, limit: int, seats: int, floor: int, ahead: int) -> None:
        """Start with a founder alone, or with a settled island. The founder's clock may be ahead of
        all others."""
        self.grow(size, limit, seats, floor, ahead)
        if plant := type(self).plant:
            plant(self.patch)

    def grow(self, size: int, limit: int, seats: int, floor: int, ahead: int) -> None:
        self.do(
            f"settings ping={PING} timeout={TIMEOUT} batch_entries={limit} "
            f"catch_up_entries={limit} parliament_size={seats} parliament_floor={floor}"
        )
        if size > 1 and not ahead:
            self.do(f"citizens {words(NAMES[:size])}")
            return
        self.do(f"found a ahead={ahead}" if ahead else "found a")
        for id in NAMES[1:size]:
            self.do(f"join {id}")
            self.do(f"embark a {id}")
            self.do(f"run {3 * TIMEOUT}")

    # -- requests ------------------------------------------------------------------------

    @precondition(lambda self: self.leaders)
    @rule(place=PLACE, count=st.integers(1, 3))
    def write(self, place: int, count: int) -> None:
        bodies = [f"x{self.entries + number}" for number in range(1, count + 1)]
        self.entries += count
        self.do(f"enqueue {pick(self.leaders, place)} {words(bodies)}")

    @precondition(lambda self: self.leaders)
    @rule(place=PLACE)
    def read(self, place: int) -> None:
        self.do(f"confirm {pick(self.leaders, place)}")

    @precondition(lambda self: self.leaders and len(self.living) < CROWD and self.unused)
    @rule(place=PLACE, ahead=st.sampled_from((0, 0, 90, 700)), asked=st.booleans())
    def arrive(self, place: int, ahead: int, asked: bool) -> None:
        """Let a new citizen join, under a new id or that of a dead one."""
        id = pick(self.unused, place)
        self.do(f"join {id} ahead={ahead}" if ahead else f"join {id}")
        if not asked:
            self.do(f"embark {self.leaders[-1]} {id}")

    @precondition(lambda self: self.leaders)
    @rule(place=PLACE, leader=PLACE)
    def embark(self, place: int, leader: int) -> None:
        """Ask to add any citizen. It may be a member already, or dead."""
        newcomer = pick(list(self.script.world.citizens), place)
        self.do(f"embark {pick(self.leaders, leader)} {newcomer}")

    @precondition(lambda self: self.leaders)
    @rule(place=PLACE, leader=PLACE)
    def emigrate(self, place: int, leader: int) -> None:
        citizen = pick(self.living, place)
        if citizen.listed and (citizen.leaving or self.may_stop(citizen)):
            citizen.leaving = True
            self.do(f"emigrate {pick(self.leaders, leader)} {citizen}")

    # -- the application's state ---------------------------------------------------------

    @precondition(lambda self: self.stateless)
    @rule(place=PLACE, donor=PLACE)
    def load(self, place: int, donor: int) -> None:
        """Let a citizen install the present state of another one, or an earlier snapshot."""
        citizen = pick(self.stateless, place)
        sources = [*self.script.world.snapshots, *(w.id for w in self.living if w.stateful)]
        if sources:
            source = pick(sources, donor)
            verb = "restore" if source in self.script.world.snapshots else "load"
            self.do(f"{verb} {citizen} {source}")

    @precondition(lambda self: self.stateless and len(self.script.world.snapshots) < 3)
    @rule(place=PLACE)
    def snapshot(self, place: int) -> None:
        having = [citizen for citizen in self.living if citizen.stateful]
        if having:
            self.do(f"snapshot {pick(having, place)}")

    @precondition(lambda self: self.stateless)
    @rule(place=PLACE)
    def idle(self, place: int) -> None:
        """Keep a new citizen from installing a snapshot by itself."""
        citizen = pick(self.stateless, place)
        if citizen.id not in self.script.world.idle:
            self.do(f"idle {citizen}")

    # -- messages ------------------------------------------------------------------------

    @precondition(lambda self: self.under_way)
    @rule(place=PLACE, to=PLACE)
    def deliver(self, place: int, to: int) -> None:
        flight = pick(self.under_way, place)
        waiting = [e.to for e in flight.pulse.envelopes if e.to not in flight.delivered]
        if waiting:
            self.do(f"deliver {flight.name} {pick(waiting, to)}")

    @precondition(lambda self: self.done or self.under_way)
    @rule(place=PLACE, to=PLACE)
    def deliver_again(self, place: int, to: int) -> None:
        """Deliver a duplicate, or a request whose sender no longer waits for the reply."""
        flight = pick(self.done or self.under_way, place)
        self.do(f"deliver {flight.name} {pick(flight.pulse.envelopes, to).to}")

    @precondition(lambda self: self.under_way)
    @rule(place=PLACE, lost=st.integers(0, 7))
    def answer(self, place: int, lost: int) -> None:
        flight = pick(self.under_way, place)
        answered = without(list(flight.replies), lost)
        self.finished.append(flight.name)
        self.do(f"answer {flight.name} {words(answered)}" if answered else f"lose {flight.name}")

    @precondition(lambda self: self.under_way)
    @rule(place=PLACE, lost=ASIDE)
    def carry(self, place: int, lost: int) -> None:
        self.carry_without(pick(self.under_way, place), lost)

    def carry_without(self, flight: PulseFlight, lost: int) -> None:
        to = without([envelope.to for envelope in flight.pulse.envelopes], lost)
        self.finished.append(flight.name)
        self.do(f"carry {flight.name} {words(to if lost else ())}" if to else f"lose {flight.name}")

    # -- time ----------------------------------------------------------------------------

    @rule(ms=MILLISECONDS, aside=ASIDE)
    def wait(self, ms: int, aside: int) -> None:
        """Advance the clock. Then all citizens tick, except those that `aside` selects."""
        self.do(f"wait {ms}")
        self.do(f"tick {words(without(self.living, aside) or self.living)}")

    @rule(ms=MILLISECONDS, aside=ASIDE)
    def run(self, ms: int, aside: int) -> None:
        """Exchange messages for `ms`. The citizens that `aside` selects take no part."""
        others = without(self.living, aside)
        self.run_without(ms, [citizen for citizen in self.living if citizen not in others])

    def run_without(self, ms: int, aside: Sequence[SimulatedCitizen]) -> None:
        others = [citizen for citizen in self.living if citizen not in aside]
        self.do(f"run {ms} only {words(others)}" if aside and others else f"run {ms}")

    # -- faults --------------------------------------------------------------------------

    def half_done(self, leader: SimulatedCitizen, what: str, lost: int) -> None:
        """Let the leader send an entry, or a requested change, and receive all replies but the lost
        ones. No other citizen has committed it yet, and some may not have accepted it."""
        if what == "entry":
            self.entries += 1
            self.do(f"enqueue {leader} x{self.entries}")
        elif what == "change" and any(t.kind in CHANGES for t in leader.tickets.values()):
            self.do(f"run until {leader} writes")
        if what != "nothing" and self.under_way:
            flight = self.under_way[-1]
            if flight.pulse.sender == leader.id:
                self.carry_without(flight, lost)

    @precondition(lambda self: self.leaders and len(self.living) > 2)
    @rule(place=PLACE, ms=st.sampled_from((100, 0, 400)), what=WRITE_KIND, lost=ASIDE)
    def depose(self, place: int, ms: int, what: str, lost: int) -> None:
        """Let the others elect a new leader while the old one receives nothing."""
        leader = self.leaders[-1]
        self.half_done(leader, what, lost)
        others = [citizen for citizen in self.living if citizen is not leader]
        self.do(f"hint {pick(others, place)} {leader}")
        if ms:
            self.run_without(ms, [leader])

    @precondition(lambda self: len(self.leaders) > 1)
    @rule()
    def tempt(self) -> None:
        """Write at the newest leader, then read at the oldest."""
        old, new = self.leaders[0], self.leaders[-1]
        self.entries += 1
        self.do(f"enqueue {new} x{self.entries}")
        self.run_without(10, [old])
        self.do(f"confirm {old}")

    @precondition(lambda self: len(self.living) > 1)
    @rule(place=PLACE, dead=PLACE)
    def hint(self, place: int, dead: int) -> None:
        citizen, other = pick(self.living, place), pick(list(self.script.world.citizens), dead)
        if other != citizen.id:
            self.do(f"hint {citizen} {other}")

    @rule(place=PLACE, announced=st.booleans(), what=WRITE_KIND, lost=ASIDE)
    def crash(self, place: int, announced: bool, what: str, lost: int) -> None:
        """Crash a citizen that the island can do without. With `announced`, the others learn of
        it."""
        citizen = pick(self.living, place)
        if citizen.leads:
            self.half_done(citizen, what, lost)
        if self.may_stop(citizen):
            self.do(f"crash {citizen}")
            for other in self.living if announced else ():
                self.do(f"hint {other} {citizen}")

    @rule(place=PLACE, way=st.sampled_from(("heal", "|", "->")))
    def cut(self, place: int, way: str) -> None:
        """Cut a citizen off from all others, or lose only the messages that it sends, or heal all
        cuts."""
        citizen = pick(self.living, place)
        others = [other for other in self.living if other is not citizen]
        if way == "heal":
            self.do("heal")
        elif others:
            self.do(f"cut {citizen} {way} {words(others)}")

    # -- without faults ------------------------------------------------------------------

    @rule()
    def rest(self) -> None:
        """Check that an island without faults makes progress, if it can: a leader acknowledges a
        write.

        This is also a rule, and the one that hypothesis considers the simplest, because it has no
        arguments. A failure that occurs only at the end would not shrink to fewer steps."""
        if not self.can_go_on():
            return
        self.do("heal")
        first, step_ms = self.entries + 1, 2 * TIMEOUT
        while step_ms < HEALING_PINGS * PING + 20 * TIMEOUT:
            self.do(f"run {step_ms}")
            step_ms *= 2
            for leader in self.leaders:
                self.entries += 1
                self.do(f"enqueue {leader} x{self.entries}")
            self.do(f"run {PING}")
            if self.acknowledged_since(first):
                return
        leaders = ", ".join(f"{leader} leads" for leader in self.leaders) or "nobody leads"
        violation = Violation(LivenessChecker.name, f"nothing is acknowledged; {leaders}")
        self.add_scenario_note(violation)
        raise violation

    def teardown(self) -> None:
        """Check for progress at the end of every run."""
        try:
            if self.commands and not self.failed:
                self.rest()
        finally:
            self.patch.undo()

    def acknowledged_since(self, first: int) -> bool:
        """Whether an entry with the number `first` or a higher one is known to be committed."""
        bodies = [f"x{number}".encode() for number in range(first, self.entries + 1)]
        history = self.script.world.global_log
        last = [history.entries[position] for position in history.chain[-20:]]
        return any(e.body in bodies and e.position <= history.acknowledged for e in last)

    def can_go_on(self) -> bool:
        """Whether a majority lives of each parliament that is committed, or that is pending at a
        citizen with a vote. An island without such a majority may be blocked, by design
        (docs/protocol.md)."""
        world = self.script.world
        living = {citizen.id: citizen.cookie for citizen in self.living}
        binding: list[Government] = world.global_log.governments[-1:]
        for citizen in self.living:
            bound = list(known_governments(citizen))
            if any(citizen.id in government.parliament for government in bound):
                binding += bound
        return all(
            sum(g.lists(id, living.get(id)) for id in g.parliament) >= g.quorum for g in binding
        )


def pick[Item](items: Sequence[Item], place: int) -> Item:
    """Return one of `items`, counted from the last."""
    return items[-1 - place % len(items)]


def without[Item](items: Sequence[Item], aside: int) -> list[Item]:
    """Return those whose bit in `aside` is not set."""
    return [item for at, item in enumerate(items) if not aside >> at & 1]


def words(items: Iterable[object]) -> str:
    return " ".join(map(str, items))
