"""A single citizen's transitions: the result of each input in each local state.

A Legislator is deterministic: the same input in the same local state always has the same result.
Each result is therefore computed once, no matter how many island states need it.
"""

from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import Entry
from paxos_ray.core.messages import Outcome, Pulse, Receipt, Register
from paxos_ray.core.position import Ballot, Position
from tests.simulator.exhaustive.copying import Copier, Table
from tests.simulator.world.base import REPUBLIC
from tests.simulator.world.citizen import OpenTicket

Input = tuple[Any, ...]
"""An input's name and arguments, as listed in `CitizenTransitions._apply_input`.

Messages are represented by their numbers.
"""

NEWCOMER = Citizen(id="n", properties={}, cookie="n")
"""The citizen that joins when a change is `embark`."""

MAX_PULSES = 50
"""Sending more pulses than this after one input counts as an infinite loop."""

LOST = -1
"""The sentinel number for a reply that never arrives."""


class VisibleState(NamedTuple):
    """The part of a citizen's state that the checkers see."""

    id: str
    top: Position | None
    minimum: Position
    promised: Ballot
    register: Register | None
    government: Government | None
    stateful: bool
    log: tuple[Entry, ...]


VISIBLE_PROPERTIES = VisibleState._fields[:-1]
"""The Legislator properties that checkers see, in addition to the log."""


@dataclass(frozen=True, slots=True)
class CitizenState:
    """A citizen between inputs: its frozen Legislator and what the search needs."""

    frozen: bytes
    now: int  # the citizen's clock, in ms
    unanswered: tuple[Pulse, ...]  # pulses awaiting replies, in order
    visible: VisibleState
    leads: bool
    collapsed: bool
    wakeup: int | None


class Observation(NamedTuple):
    """The changes that the checkers must see after an input.

    Attributes:
        visible: The number of a local state that looks identical to the checkers.
        elapsed: The elapsed time, in milliseconds.
    """

    visible: int
    new_ticket: OpenTicket | None
    outcomes: tuple[Outcome, ...]
    elapsed: int


@dataclass(frozen=True, slots=True)
class Transition:
    """The result of an input.

    Attributes:
        after: The number of the next local state.
        reply: The number of the reply, if the input was a request.
        slots: For each previously unanswered pulse, its slot among the currently unanswered pulses,
            or None.
        sent: For each pulse sent, its slot (as in `slots`) and its recipients with their request
            numbers.
        observation: None if the checkers have nothing new to see.
        error: The exception, if the input raised one.
    """

    after: int = -1
    reply: int = LOST
    slots: tuple[int | None, ...] = ()
    sent: tuple[tuple[int | None, tuple[tuple[str, int], ...]], ...] = ()
    observation: Observation | None = None
    error: str | None = None


class CitizenTransitions:
    """Numbers the local states and messages found so far, and caches transitions."""

    def __init__(self, copier: Copier) -> None:
        self.states: Table[CitizenState] = Table()
        self.messages: Table[Any] = Table()  # requests and replies
        self.steps: dict[tuple[int, Input], Transition | None] = {}
        self._copier = copier
        self._visible: Table[int] = Table()

    def step(self, number: int, action: Input) -> Transition | None:
        """Return the result of an input in a local state, or None if it is rejected."""
        key = (number, action)
        if key not in self.steps:
            self.steps[key] = self._step(self.states.values[number], action)
        return self.steps[key]

    def add(self, legislator: Legislator, now: int, unanswered: tuple[Pulse, ...] = ()) -> int:
        """Return the number of a Legislator's local state."""
        slots = {pulse.id: slot for slot, pulse in enumerate(unanswered)}
        form = now, self._copier.normal_form(legislator, slots)
        return self.states.number(form, lambda: self._local_state(legislator, now, unanswered))

    def legislator(self, number: int) -> Legislator:
        """Return a copy of the Legislator in the given local state."""
        legislator: Legislator = self._copier.thaw(self.states.values[number].frozen)
        return legislator

    def _local_state(
        self, legislator: Legislator, now: int, unanswered: tuple[Pulse, ...]
    ) -> CitizenState:
        log = tuple(legislator.log)
        return CitizenState(
            frozen=self._copier.freeze(legislator),
            now=now,
            unanswered=unanswered,
            visible=VisibleState._make(
                [*(getattr(legislator, name) for name in VISIBLE_PROPERTIES), log]
            ),
            leads=legislator.inspect().role == "writer",
            collapsed=legislator.collapsed,
            wakeup=legislator.wakeup,
        )

    def _step(self, before: CitizenState, action: Input) -> Transition | None:
        legislator: Legislator = self._copier.thaw(before.frozen)
        now = before.now
        if action == ("alarm",) and before.wakeup is not None:
            now = max(now, before.wakeup)
        try:
            answer = self._apply_input(legislator, now, before, action)
            if _is_refused(legislator, action, answer):
                return None
            pulses = _sent(legislator)
            outcomes = legislator.outcomes()
        except Exception as error:  # noqa: BLE001 - any exception in the core is a finding
            return Transition(error=f"{type(error).__name__} in the core: {error}")
        known = {pulse.id: pulse for pulse in (*before.unanswered, *pulses)}
        slots = {id: slot for slot, id in enumerate(legislator.inspect().details["givings"])}
        after = self.add(legislator, now, tuple(known[id] for id in slots))
        new_ticket = None
        if isinstance(answer, Receipt) and answer.ticket is not None:
            new_ticket = OpenTicket(action[0], action[-1], answer.ticket, 0)
        return Transition(
            after=after,
            reply=self._message(answer) if action[0] == "receive" else LOST,
            slots=tuple(slots.get(pulse.id) for pulse in before.unanswered),
            sent=tuple(
                (
                    slots.get(pulse.id),
                    tuple((to, self._message(message)) for to, message in pulse.envelopes),
                )
                for pulse in pulses
            ),
            observation=self._observation(before, after, new_ticket, outcomes),
        )

    def _apply_input(
        self, legislator: Legislator, now: int, before: CitizenState, action: Input
    ) -> Any:
        """Pass an input to the Legislator; return the reply or the receipt."""
        messages = self.messages.values
        match action:
            case ("receive", request):
                return legislator.receive(now, messages[request])
            case ("results", slot, replies):
                results = {
                    id: None if message == LOST else messages[message] for id, message in replies
                }
                return legislator.sent(now, before.unanswered[slot], results)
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
        raise AssertionError(action)

    def _message(self, message: Any) -> int:
        return self.messages.number(self._copier.normal_form(message), lambda: message)

    def _observation(
        self,
        before: CitizenState,
        number: int,
        new_ticket: OpenTicket | None,
        outcomes: tuple[Outcome, ...],
    ) -> Observation | None:
        after = self.states.values[number]
        elapsed = after.now - before.now
        if after.visible == before.visible and not (new_ticket or outcomes or elapsed):
            return None
        alike = self._visible.number(self._copier.normal_form(after.visible), lambda: number)
        return Observation(self._visible.values[alike], new_ticket, outcomes, elapsed)


def _is_refused(legislator: Legislator, action: Input, answer: Any) -> bool:
    """Return whether an input was rejected, must wait, or failed to start an election."""
    if isinstance(answer, Receipt):
        return answer.ticket is None or answer.why is not None
    return action[0] == "unreachable" and not legislator.collapsed


def _sent(legislator: Legislator) -> list[Pulse]:
    """Return all pulses that a citizen sends now."""
    pulses: list[Pulse] = []
    while (pulse := legislator.outbox()) is not None:
        pulses.append(pulse)
        assert len(pulses) <= MAX_PULSES, f"{legislator.id} sends pulses without end"
    return pulses
