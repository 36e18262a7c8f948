"""The states of the island, and what can happen next in each."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, TypeVar

from paxos_ray.simulation.exhaustive.bounds import Amounts, Bounds
from paxos_ray.simulation.exhaustive.checks import Checks
from paxos_ray.simulation.exhaustive.citizens import (
    LOST,
    NEWCOMER,
    Citizens,
    Input,
    LocalState,
    Step,
)
from paxos_ray.simulation.exhaustive.copying import Copier, Table
from paxos_ray.simulation.scenario.run_until import grow, run
from paxos_ray.simulation.scenario.scripted_world import Stage
from paxos_ray.simulation.world.base import Settings
from paxos_ray.simulation.world.monitor import Violation, Watch

T = TypeVar("T")

DEAD = -1
"""Stands for the number of a dead citizen's local state."""

WAITING = -2
"""Stands for the number of a reply, while the request is in flight."""


class Sent(NamedTuple):
    """One request of a pulse: its recipient, its number, and the number of the reply."""

    to: int
    request: int
    reply: int = WAITING


class PulseInFlight(NamedTuple):
    """A pulse whose replies its sender waits for, and gets all together.

    `place`: its place among those that the sender waits for.
    """

    sender: int
    place: int
    requests: tuple[Sent, ...]

    def answered(self, index: int, reply: int) -> PulseInFlight:
        """Return the pulse with the reply to one of its requests."""
        answered = self.requests[index]._replace(reply=reply)
        return self._replace(requests=_replaced(self.requests, index, answered))

    @property
    def undelivered(self) -> tuple[tuple[int, int], ...]:
        """The recipients and the numbers of the requests that have not arrived."""
        return tuple((to, request) for to, request, reply in self.requests if reply == WAITING)


class State(NamedTuple):
    """One state of the search. Everything in it is a value.

    `citizens`: the number of each citizen's local state, or `DEAD`. `pulses`: the pulses in flight.
    `late`: recipient and number of each request in flight that nobody waits for. `left`: what may
    still happen. `checks`: number of what the checkers remember.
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


class Event(NamedTuple):
    """What happens at a citizen: an input, `("dies",)` or `("misses", request)`.

    `how` tells a request that arrives `late`, and one of which a copy is `repeated` later.
    """

    citizen: int
    given: Input
    how: str = ""


Successors = Iterator[tuple[Event, State | Violation]]


class Model:
    """What is searched: the first state of an island, and the states that can follow each.

    `reduced`: a citizen dies only while somebody waits for its reply. Before that, a death changes
    nothing for the others: a living citizen, too, may do nothing for as long as the search likes.
    """

    def __init__(self, bounds: Bounds, reduced: bool) -> None:
        self._copier = Copier()
        self.citizens = Citizens(self._copier)
        self.memories: Table[bytes] = Table()
        self._bounds = bounds
        self._reduced = reduced
        self._checked: dict[tuple[int, object], int | Violation] = {}
        stage = _found(bounds)
        self.ids = list(stage.citizens)
        now = stage.agenda.now
        citizens = tuple(self.citizens.add(who.legislator, now) for who in stage.living())
        self.first = State(citizens, (), (), bounds.amounts, self._remember(Checks(stage)))

    def successors(self, state: State) -> Successors:
        """Yield everything that can happen next, in a fixed order, and the state after it."""
        for index, pulse in enumerate(state.pulses):
            others = state._replace(pulses=state.pulses[:index] + state.pulses[index + 1 :])
            if pulse.undelivered:
                yield from self._deliver(others, pulse)
            else:
                yield self._return(others, pulse)
        yield from self._deliver_late(state)
        for citizen, number in enumerate(state.citizens):
            if number != DEAD:
                yield from self._ask(state, citizen)
        if state.left.crashes:
            yield from self._kill(state)

    # -- what can happen -----------------------------------------------------------------

    def _deliver(self, others: State, pulse: PulseInFlight) -> Successors:
        """A request arrives and is answered. For one fault a copy of it arrives later, or its
        sender misses the reply, while the request itself may still arrive."""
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
                yield Event(pulse.sender, ("misses", request)), _tidy(missed)

    def _deliver_late(self, state: State) -> Successors:
        """A request arrives that nobody waits for any more."""
        for index, (to, request) in enumerate(state.late):
            event, step = self._input(state, to, ("receive", request))
            others = state._replace(late=state.late[:index] + state.late[index + 1 :])
            yield event._replace(how="late"), self._after(others, to, step)

    def _return(self, others: State, pulse: PulseInFlight) -> tuple[Event, State | Violation]:
        """The sender of a pulse gets the replies."""
        replies = tuple((self.ids[to], reply) for to, _, reply in pulse.requests)
        event, step = self._input(others, pulse.sender, ("results", pulse.place, replies))
        return event, self._after(others, pulse.sender, step)

    def _ask(self, state: State, citizen: int) -> Successors:
        """A citizen is asked or told something, or a timer of it expires."""
        number = state.citizens[citizen]
        for kind, given in self._inputs(state.left, self.citizens.states.values[number]):
            step = self.citizens.step(number, given)
            if step is not None:
                after = state._replace(left=state.left.less(kind)) if kind else state
                yield Event(citizen, given), self._after(after, citizen, step)

    def _inputs(self, left: Amounts, citizen: LocalState) -> Iterator[tuple[str, Input]]:
        """Yield what a citizen can be asked or told, and the bound that it counts for."""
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

    def _kill(self, state: State) -> Successors:
        """A citizen dies for good."""
        awaited = [to for pulse in state.pulses for to, _ in pulse.undelivered]
        left = state.left.less("crashes")
        for citizen, number in enumerate(state.citizens):
            if number != DEAD and (citizen in awaited or not self._reduced):
                citizens = _replaced(state.citizens, citizen, DEAD)
                yield Event(citizen, ("dies",)), _tidy(state._replace(citizens=citizens, left=left))

    # -- what comes of it ----------------------------------------------------------------

    def _input(self, state: State, citizen: int, given: Input) -> tuple[Event, Step]:
        """Return an input that is never refused as an event, and its result."""
        step = self.citizens.step(state.citizens[citizen], given)
        assert step is not None
        return Event(citizen, given), step

    def _after(self, state: State, citizen: int, step: Step) -> State | Violation:
        """Return the state after a citizen has made a step, or what is wrong with it."""
        if step.error is not None:
            return Violation("no exception in the core", step.error)
        checks = self._check(state.checks, step)
        if isinstance(checks, Violation):
            return checks
        pulses: list[PulseInFlight] = []
        late = [*state.late]
        places = [
            (step.places[pulse.place] if pulse.sender == citizen else pulse.place, pulse)
            for pulse in state.pulses
        ]
        for place, requests in step.sent:
            sent = tuple(Sent(self.ids.index(id), request) for id, request in requests)
            places.append((place, PulseInFlight(citizen, 0, sent)))
        for place, pulse in places:
            if place is None:  # its sender does not wait for replies any more
                late += pulse.undelivered
            else:
                pulses.append(pulse._replace(place=place))
        citizens = _replaced(state.citizens, citizen, step.after)
        return _tidy(State(citizens, tuple(pulses), tuple(late), state.left, checks))

    def _check(self, number: int, step: Step) -> int | Violation:
        """Return what the checkers remember after a step, or the violation that they find."""
        sight = step.sight
        if sight is None:
            return number
        if (number, sight) not in self._checked:
            checks: Checks = self._copier.thaw(self.memories.values[number])
            checks.agenda.now += sight.elapsed
            legislator = self.citizens.legislator(sight.visible)
            try:
                checks.check(legislator, sight.asked, sight.outcomes)
                self._checked[number, sight] = self._remember(checks)
            except Violation as violation:
                self._checked[number, sight] = violation
        return self._checked[number, sight]

    def _remember(self, checks: Checks) -> int:
        form = self._copier.normal_form(checks)
        return self.memories.number(form, lambda: self._copier.freeze(checks))


def _found(bounds: Bounds) -> Stage:
    """Return the island that the search begins with: every citizen has its seat, and no message is
    in flight."""
    settings = Settings(parliament_size=bounds.citizens, parliament_floor=min(bounds.citizens, 3))
    stage = Stage(settings)
    stage.watch = Watch(stage.history, ())  # what a bug does in the founding has no path to tell
    grow(stage, "abcde"[: bounds.citizens])
    founder = stage.citizens["a"]
    wakeup = founder.legislator.wakeup
    assert wakeup is not None
    run(stage, wakeup - founder.now)  # all have just heard from it
    if bounds.changes and bounds.change == "embark":
        stage.launch(NEWCOMER.id, NEWCOMER.cookie)
    return stage


def _tidy(state: State) -> State:
    """Return the same state with its messages in order. Those that the dead cannot receive, and
    replies that they cannot give or get, are left out."""
    citizens, pulses, late = state.citizens, [*state.pulses], [*state.late]
    if DEAD in citizens:
        for place, pulse in enumerate(pulses):
            for index, (to, _, reply) in enumerate(pulse.requests):
                if citizens[to] == DEAD and reply == WAITING:
                    pulses[place] = pulses[place].answered(index, LOST)
        late += [
            it for pulse in pulses if citizens[pulse.sender] == DEAD for it in pulse.undelivered
        ]
        pulses = [pulse for pulse in pulses if citizens[pulse.sender] != DEAD]
        late = [(to, request) for to, request in late if citizens[to] != DEAD]
    return state._replace(pulses=tuple(sorted(pulses)), late=tuple(sorted(late)))


def _replaced(items: tuple[T, ...], index: int, item: T) -> tuple[T, ...]:
    return (*items[:index], item, *items[index + 1 :])
