"""What an input does to one citizen.

A Legislator is deterministic: in the same local state, the same input always has the same result.
So each result is computed once, however many states of the island need it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Outcome, Pulse, Receipt, Register
from paxos_ray.core.position import Ballot, Position
from paxos_ray.simulation.exhaustive.copying import Copier, Table
from paxos_ray.simulation.world.base import REPUBLIC
from paxos_ray.simulation.world.citizen import Ticket

Input = tuple[Any, ...]
"""The name of an input and its arguments; `Citizens._give` lists them. A message is a number."""

NEWCOMER = Citizen(id="n", properties={}, cookie="n")
"""The citizen that joins when a change is `embark`."""

PULSES_AT_MOST = 50
"""No rule of the protocol sends more pulses after one input."""

LOST = -1
"""Stands for the number of a reply that never comes."""


class Visible(NamedTuple):
    """What the checkers see of a citizen."""

    id: str
    top: Position | None
    minimum: Position
    promised: Ballot
    register: Register | None
    government: Government | None
    stateful: bool
    log: tuple[Entry, ...]


SEEN = Visible._fields[:-1]
"""The properties of a Legislator that checkers see, beside its log."""


@dataclass(frozen=True, slots=True)
class LocalState:
    """A citizen between two inputs: its Legislator, frozen, and what the search asks about it."""

    frozen: bytes
    now: int  # its own clock, ms
    unanswered: tuple[Pulse, ...]  # the pulses that it waits for, in their order
    visible: Visible
    leads: bool
    collapsed: bool
    wakeup: int | None


class Sight(NamedTuple):
    """What is new to the checkers after an input.

    `visible`: number of a local state that looks like the citizen. `elapsed`: ms.
    """

    visible: int
    asked: Ticket | None
    outcomes: tuple[Outcome, ...]
    elapsed: int


@dataclass(frozen=True, slots=True)
class Step:
    """The result of an input.

    `after`: number of the next local state. `reply`: number of the reply, if the input was a
    request. `places`: for each pulse that was unanswered before, its place among those that are
    now, or None. `sent`: for each pulse sent, its place likewise, and the recipients with the
    numbers of their requests. `sight`: None if nothing is new to the checkers. `error`: the
    exception that was raised instead.
    """

    after: int = -1
    reply: int = LOST
    places: tuple[int | None, ...] = ()
    sent: tuple[tuple[int | None, tuple[tuple[str, int], ...]], ...] = ()
    sight: Sight | None = None
    error: str | None = None


class Citizens:
    """All local states and messages that were found so far, by number, and all results."""

    def __init__(self, copier: Copier) -> None:
        self.states: Table[LocalState] = Table()
        self.messages: Table[Any] = Table()  # requests and replies
        self.steps: dict[tuple[int, Input], Step | None] = {}
        self._copier = copier
        self._visible: Table[int] = Table()

    def step(self, number: int, given: Input) -> Step | None:
        """Return what an input does to a citizen in that local state, None if it is refused."""
        key = (number, given)
        if key not in self.steps:
            self.steps[key] = self._step(self.states.values[number], given)
        return self.steps[key]

    def add(self, legislator: Legislator, now: int, unanswered: tuple[Pulse, ...] = ()) -> int:
        """Return the number of the local state of a Legislator."""
        places = {pulse.id: place for place, pulse in enumerate(unanswered)}
        form = now, self._copier.normal_form(legislator, places)
        return self.states.number(form, lambda: self._local_state(legislator, now, unanswered))

    def legislator(self, number: int) -> Legislator:
        """Return a copy of the Legislator in that local state."""
        legislator: Legislator = self._copier.thaw(self.states.values[number].frozen)
        return legislator

    def _local_state(
        self, legislator: Legislator, now: int, unanswered: tuple[Pulse, ...]
    ) -> LocalState:
        log = tuple(legislator.log)
        return LocalState(
            frozen=self._copier.freeze(legislator),
            now=now,
            unanswered=unanswered,
            visible=Visible._make([*(getattr(legislator, name) for name in SEEN), log]),
            leads=legislator.inspect().role == "writer",
            collapsed=legislator.collapsed,
            wakeup=legislator.wakeup,
        )

    def _step(self, before: LocalState, given: Input) -> Step | None:
        legislator: Legislator = self._copier.thaw(before.frozen)
        now = before.now
        if given == ("alarm",) and before.wakeup is not None:
            now = max(now, before.wakeup)
        try:
            answer = self._give(legislator, now, before, given)
            if _is_refused(legislator, given, answer):
                return None
            pulses = _sent(legislator)
            outcomes = legislator.outcomes()
        except Exception as error:  # noqa: BLE001 - any exception in the core is a finding
            return Step(error=f"{type(error).__name__} in the core: {error}")
        known = {pulse.id: pulse for pulse in (*before.unanswered, *pulses)}
        places = {id: place for place, id in enumerate(legislator.inspect().details["givings"])}
        after = self.add(legislator, now, tuple(known[id] for id in places))
        asked = None
        if isinstance(answer, Receipt) and answer.ticket is not None:
            asked = Ticket(given[0], given[-1], answer.ticket, 0)
        return Step(
            after=after,
            reply=self._message(answer) if given[0] == "receive" else LOST,
            places=tuple(places.get(pulse.id) for pulse in before.unanswered),
            sent=tuple(
                (places.get(pulse.id), tuple((to, self._message(it)) for to, it in pulse.envelopes))
                for pulse in pulses
            ),
            sight=self._sight(before, after, asked, outcomes),
        )

    def _give(self, legislator: Legislator, now: int, before: LocalState, given: Input) -> Any:
        """Give an input; return the reply or the receipt."""
        messages = self.messages.values
        match given:
            case ("receive", request):
                return legislator.receive(now, messages[request])
            case ("results", place, replies):
                results = {id: None if it == LOST else messages[it] for id, it in replies}
                return legislator.sent(now, before.unanswered[place], results)
            case ("write", body):
                return legislator.enqueue(now, REPUBLIC, body)
            case ("read",):
                return legislator.confirm(now)
            case ("emigrate", id):
                return legislator.emigrate(now, id)
            case ("embark", _):
                return legislator.embark(now, REPUBLIC, NEWCOMER)
            case ("unreachable", id):
                return legislator.unreachable(now, id)
            case ("snapshot",):
                return legislator.acclimate(now)
            case ("alarm",):
                return legislator.tick(now)
        raise AssertionError(given)

    def _message(self, message: Any) -> int:
        return self.messages.number(self._copier.normal_form(message), lambda: message)

    def _sight(
        self, before: LocalState, number: int, asked: Ticket | None, outcomes: tuple[Outcome, ...]
    ) -> Sight | None:
        after = self.states.values[number]
        elapsed = after.now - before.now
        if after.visible == before.visible and not (asked or outcomes or elapsed):
            return None
        alike = self._visible.number(self._copier.normal_form(after.visible), lambda: number)
        return Sight(self._visible.values[alike], asked, outcomes, elapsed)


def _is_refused(legislator: Legislator, given: Input, answer: Any) -> bool:
    """Whether an input was refused, must wait, or was to begin an election and did not."""
    if isinstance(answer, Receipt):
        return answer.ticket is None or answer.why is not None
    return given[0] == "unreachable" and not legislator.collapsed


def _sent(legislator: Legislator) -> list[Pulse]:
    """Return all pulses that a citizen sends now."""
    pulses: list[Pulse] = []
    while (pulse := legislator.outbox()) is not None:
        pulses.append(pulse)
        assert len(pulses) <= PULSES_AT_MOST, f"{legislator.id} sends pulses without end"
    return pulses
