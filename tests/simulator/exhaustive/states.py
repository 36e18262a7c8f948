"""The states of the island, and their successors."""

from collections.abc import Iterator
from typing import NamedTuple

from tests.simulator.exhaustive.bounds import Amounts, Bounds
from tests.simulator.exhaustive.checks import CheckerState
from tests.simulator.exhaustive.citizens import (
    LOST,
    NEWCOMER,
    CitizenState,
    CitizenTransitions,
    Input,
    Transition,
)
from tests.simulator.exhaustive.copying import Copier, Table
from tests.simulator.scenario.run_until import grow, run
from tests.simulator.scenario.scripted_world import ScriptedWorld
from tests.simulator.world.base import CitizenSettings
from tests.simulator.world.monitor import Monitor, Violation

DEAD = -1
"""The sentinel number for a dead citizen's local state."""

WAITING = -2
"""The sentinel reply number for a request that is still in flight."""


class SentRequest(NamedTuple):
    """One request of a pulse: its recipient, its number, and the number of the reply."""

    to: int
    request: int
    reply: int = WAITING


class PulseInFlight(NamedTuple):
    """A pulse whose sender is waiting for the replies, which arrive together.

    `slot` is its index among the sender's unanswered pulses.
    """

    sender: int
    slot: int
    requests: tuple[SentRequest, ...]

    def answered(self, index: int, reply: int) -> PulseInFlight:
        """Return the pulse with the reply to one of its requests."""
        answered = self.requests[index]._replace(reply=reply)
        return self._replace(requests=_replaced(self.requests, index, answered))

    @property
    def undelivered(self) -> tuple[tuple[int, int], ...]:
        """The recipients and the numbers of the requests that have not arrived."""
        return tuple((to, request) for to, request, reply in self.requests if reply == WAITING)


class SearchState(NamedTuple):
    """An immutable search state.

    Attributes:
        citizens: The number of each citizen's local state, or `DEAD`.
        pulses: The pulses in flight.
        late: The recipient and number of each in-flight request that no sender is waiting for.
        left: The remaining bounds.
        checks: The number of the checkers' state.
    """

    citizens: tuple[int, ...]
    pulses: tuple[PulseInFlight, ...]
    late: tuple[tuple[int, int], ...]
    left: Amounts
    checks: int

    @property
    def is_quiet(self) -> bool:
        """Whether no message is in flight."""
        return not self.pulses and not self.late


class SearchEvent(NamedTuple):
    """An event at a citizen: an input, `("dies",)` or `("misses", request)`.

    `how` is `late` for a delayed request, and `repeated` if a duplicate arrives later.
    """

    citizen: int
    action: Input
    how: str = ""


type Successors = Iterator[tuple[SearchEvent, SearchState | Violation]]


class StateSpace:
    """The search space: an island's initial state and the successors of each state.

    If `reduced` is true, a citizen dies only while another is waiting for its reply. An earlier
    death makes no difference to the others, because the search can also leave a live citizen idle
    indefinitely.
    """

    def __init__(self, bounds: Bounds, reduced: bool) -> None:
        self._copier = Copier()
        self.citizens = CitizenTransitions(self._copier)
        self.checker_states: Table[bytes] = Table()
        self._bounds = bounds
        self._reduced = reduced
        self._checked: dict[tuple[int, object], int | Violation] = {}
        world = _found(bounds)
        self.ids = list(world.citizens)
        now = world.clock.now
        citizens = tuple(self.citizens.add(member.legislator, now) for member in world.living())
        self.first = SearchState(
            citizens, (), (), bounds.amounts, self._remember(CheckerState(world))
        )

    def successors(self, state: SearchState) -> Successors:
        """Yield each possible next event, in a fixed order, with the state after it."""
        for index, pulse in enumerate(state.pulses):
            others = state._replace(pulses=state.pulses[:index] + state.pulses[index + 1 :])
            if pulse.undelivered:
                yield from self._deliver(others, pulse)
            else:
                yield self._return(others, pulse)
        yield from self._deliver_late(state)
        for citizen, number in enumerate(state.citizens):
            if number != DEAD:
                yield from self._external_inputs(state, citizen)
        if state.left.crashes:
            yield from self._kill(state)

    # -- events --------------------------------------------------------------------------

    def _deliver(self, others: SearchState, pulse: PulseInFlight) -> Successors:
        """Yield the successors in which a request is delivered and answered.

        At the cost of one fault, either a duplicate arrives later, or the sender misses the reply
        while the request itself may still arrive.
        """
        for index, (to, request, reply) in enumerate(pulse.requests):
            if reply != WAITING:
                continue
            event, step = self._input(others, to, ("receive", request))
            answered = others._replace(pulses=(*others.pulses, pulse.answered(index, step.reply)))
            yield event, self._after(answered, to, step)
            if others.left.faults:
                faulty = others._replace(
                    late=(*others.late, (to, request)), left=others.left.less("faults")
                )
                repeated = faulty._replace(pulses=answered.pulses)
                yield event._replace(how="repeated"), self._after(repeated, to, step)
                missed = faulty._replace(pulses=(*others.pulses, pulse.answered(index, LOST)))
                yield SearchEvent(pulse.sender, ("misses", request)), _normalized(missed)

    def _deliver_late(self, state: SearchState) -> Successors:
        """Yield the successors in which a request arrives after its sender gave up."""
        for index, (to, request) in enumerate(state.late):
            event, step = self._input(state, to, ("receive", request))
            others = state._replace(late=state.late[:index] + state.late[index + 1 :])
            yield event._replace(how="late"), self._after(others, to, step)

    def _return(
        self, others: SearchState, pulse: PulseInFlight
    ) -> tuple[SearchEvent, SearchState | Violation]:
        """Deliver a pulse's replies to its sender."""
        replies = tuple((self.ids[to], reply) for to, _, reply in pulse.requests)
        event, step = self._input(others, pulse.sender, ("results", pulse.slot, replies))
        return event, self._after(others, pulse.sender, step)

    def _external_inputs(self, state: SearchState, citizen: int) -> Successors:
        """Yield the successors for a citizen's external requests, hints and timers."""
        number = state.citizens[citizen]
        for kind, action in self._inputs(state.left, self.citizens.states.values[number]):
            step = self.citizens.step(number, action)
            if step is not None:
                after = state._replace(left=state.left.less(kind)) if kind else state
                yield SearchEvent(citizen, action), self._after(after, citizen, step)

    def _inputs(self, left: Amounts, citizen: CitizenState) -> Iterator[tuple[str, Input]]:
        """Yield a citizen's non-message inputs, each with the bound it counts against."""
        if citizen.leads and left.entries:
            yield "entries", ("write", b"%d" % (self._bounds.entries - left.entries + 1))
        if citizen.leads and left.reads:
            yield "reads", ("read",)
        if citizen.leads and left.changes:
            change = self._bounds.change
            for id in self.ids if change == "emigrate" else (NEWCOMER.id,):
                yield "changes", (change, id)
        if left.elections and not citizen.collapsed:
            for id in self.ids:
                yield "elections", ("unreachable", id)
        if citizen.visible.top is not None and not citizen.visible.stateful:
            yield "", ("snapshot",)
        if left.alarms and citizen.wakeup is not None:
            yield "alarms", ("alarm",)

    def _kill(self, state: SearchState) -> Successors:
        """Yield the successors in which a citizen dies permanently."""
        awaited = [to for pulse in state.pulses for to, _ in pulse.undelivered]
        left = state.left.less("crashes")
        for citizen, number in enumerate(state.citizens):
            if number != DEAD and (citizen in awaited or not self._reduced):
                citizens = _replaced(state.citizens, citizen, DEAD)
                yield (
                    SearchEvent(citizen, ("dies",)),
                    _normalized(state._replace(citizens=citizens, left=left)),
                )

    # -- their results -------------------------------------------------------------------

    def _input(
        self, state: SearchState, citizen: int, action: Input
    ) -> tuple[SearchEvent, Transition]:
        """Return the event and the result for an input that is never rejected."""
        step = self.citizens.step(state.citizens[citizen], action)
        assert step is not None
        return SearchEvent(citizen, action), step

    def _after(self, state: SearchState, citizen: int, step: Transition) -> SearchState | Violation:
        """Return the state after a citizen takes a step, or the resulting violation."""
        if step.error is not None:
            return Violation("no exception in the core", step.error)
        checks = self._check(state.checks, step)
        if isinstance(checks, Violation):
            return checks
        pulses: list[PulseInFlight] = []
        late = [*state.late]
        slots = [
            (step.slots[pulse.slot] if pulse.sender == citizen else pulse.slot, pulse)
            for pulse in state.pulses
        ]
        for slot, requests in step.sent:
            sent = tuple(SentRequest(self.ids.index(id), request) for id, request in requests)
            slots.append((slot, PulseInFlight(citizen, 0, sent)))
        for slot, pulse in slots:
            if slot is None:  # the sender is no longer waiting for replies
                late += pulse.undelivered
            else:
                pulses.append(pulse._replace(slot=slot))
        citizens = _replaced(state.citizens, citizen, step.after)
        return _normalized(SearchState(citizens, tuple(pulses), tuple(late), state.left, checks))

    def _check(self, number: int, step: Transition) -> int | Violation:
        """Return the checkers' state number after a step, or the violation they find."""
        observation = step.observation
        if observation is None:
            return number
        if (number, observation) not in self._checked:
            checks: CheckerState = self._copier.thaw(self.checker_states.values[number])
            checks.clock.now += observation.elapsed
            legislator = self.citizens.legislator(observation.visible)
            try:
                checks.check(legislator, observation.new_ticket, observation.outcomes)
                self._checked[number, observation] = self._remember(checks)
            except Violation as violation:
                self._checked[number, observation] = violation
        return self._checked[number, observation]

    def _remember(self, checks: CheckerState) -> int:
        form = self._copier.normal_form(checks)
        return self.checker_states.number(form, lambda: self._copier.freeze(checks))


def _found(bounds: Bounds) -> ScriptedWorld:
    """Return the initial island, with every citizen seated and no message in flight."""
    settings = CitizenSettings(
        parliament_size=bounds.citizens, parliament_floor=min(bounds.citizens, 3)
    )
    world = ScriptedWorld(settings)
    world.monitor = Monitor(world.global_log, ())  # a finding here would have no path
    grow(world, "abcde"[: bounds.citizens])
    founder = world.citizens["a"]
    wakeup = founder.legislator.wakeup
    assert wakeup is not None
    run(world, wakeup - founder.now)  # every citizen has just heard from the founder
    if bounds.changes and bounds.change == "embark":
        world.launch(NEWCOMER.id, NEWCOMER.cookie)
    return world


def _normalized(state: SearchState) -> SearchState:
    """Return the state with its messages sorted.

    Drops requests to dead citizens, and replies from or to them.
    """
    citizens, pulses, late = state.citizens, [*state.pulses], [*state.late]
    if DEAD in citizens:
        for slot, pulse in enumerate(pulses):
            for index, (to, _, reply) in enumerate(pulse.requests):
                if citizens[to] == DEAD and reply == WAITING:
                    pulses[slot] = pulses[slot].answered(index, LOST)
        late += [
            message
            for pulse in pulses
            if citizens[pulse.sender] == DEAD
            for message in pulse.undelivered
        ]
        pulses = [pulse for pulse in pulses if citizens[pulse.sender] != DEAD]
        late = [(to, request) for to, request in late if citizens[to] != DEAD]
    return state._replace(pulses=tuple(sorted(pulses)), late=tuple(sorted(late)))


def _replaced[T](items: tuple[T, ...], index: int, item: T) -> tuple[T, ...]:
    return (*items[:index], item, *items[index + 1 :])
