"""Breadth-first search, which finds a shortest path to a violation.

Each state is visited once.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import pairwise

from tests.simulator.exhaustive.bounds import Bounds
from tests.simulator.exhaustive.citizens import LOST, CitizenState
from tests.simulator.exhaustive.states import DEAD, SearchEvent, SearchState, StateSpace
from tests.simulator.world.monitor import Violation
from tests.simulator.world.protocol_text import (
    describe_register,
    describe_replies,
    describe_reply,
    describe_request,
)

STATES_PER_REPORT = 200

EVENT_TEXTS = {
    "read": "is asked for a read",
    "emigrate": "is asked to remove {}",
    "embark": "is asked to add {}",
    "unreachable": "is told that {} is dead",
    "snapshot": "installs a snapshot",
    "alarm": "sees a timer expire",
    "dies": "dies",
}

RECEIVES = {"": "receives", "late": "receives late", "repeated": "receives one of two copies of"}
"""Event descriptions used in the path to a violation."""


class CrewError(RuntimeError):
    """Kept for compatibility, but never raised: the search runs in one process.

    Earlier releases raised it when a worker process died.
    """


@dataclass(frozen=True, slots=True)
class Finding:
    """A violated invariant: its name, the details, and the events leading up to it."""

    name: str
    detail: str
    path: tuple[str, ...]


@dataclass(slots=True)
class Exploration:
    """The result of a search, or its progress."""

    bounds: Bounds
    reduced: bool
    states: int = 0  # distinct states found
    transitions: int = 0  # events that were tried
    quiet: int = 0  # states in which no message is in flight
    depth: int = 0  # the number of events that lead to the last state
    frontier: int = 0  # states whose successors are not known yet
    postures: int = 0  # distinct local citizen states
    steps: int = 0  # distinct inputs to the local states
    courts: int = 0  # distinct checker states
    complete: bool = False  # every state within the bounds was visited
    finding: Finding | None = None


type Report = Callable[[Exploration], None]


def explore(
    bounds: Bounds,
    limit: int | None = None,
    reduced: bool = True,
    report: Report | None = None,
) -> Exploration:
    """Visit all states within the bounds, stopping at the first violation.

    Args:
        bounds: How many times each kind of event may happen.
        limit: Stop after finding this many states. By default, there is no limit.
        reduced: Whether to skip deaths that no citizen can notice yet. Defaults to True.
        report: Called periodically with the progress.
    """
    search = _BreadthFirstSearch(StateSpace(bounds, reduced), Exploration(bounds, reduced), report)
    search.run(limit)
    return search.exploration


class _BreadthFirstSearch:
    """The state of a single search."""

    def __init__(self, space: StateSpace, exploration: Exploration, report: Report | None) -> None:
        self._space = space
        self.exploration = exploration
        self._report = report
        self._origins: dict[
            SearchState, SearchState | None
        ] = {}  # maps each state found to its predecessor
        self._waiting: deque[SearchState] = deque()  # states whose successors are not known yet

    def run(self, limit: int | None) -> None:
        """Search until no states remain, `limit` is reached or a violation is found."""
        space, exploration = self._space, self.exploration
        self._add_state(space.first, None)
        visited = 0
        while self._waiting and (limit is None or exploration.states < limit):
            if visited % STATES_PER_REPORT == 0:
                self._report_progress()
            visited += 1
            state = self._waiting.popleft()
            for event, after in space.successors(state):
                exploration.transitions += 1
                if isinstance(after, Violation):
                    path = (*self._path(state), _describe(space, state, event, after))
                    exploration.finding = Finding(after.name, after.detail, path)
                    self._report_progress()
                    return
                if after not in self._origins:
                    self._add_state(after, state)
        exploration.complete = not self._waiting
        self._report_progress()

    def _add_state(self, state: SearchState, origin: SearchState | None) -> None:
        """Add a new state to the frontier."""
        self._origins[state] = origin
        self._waiting.append(state)
        self.exploration.states += 1
        self.exploration.quiet += state.is_quiet

    def _report_progress(self) -> None:
        """Update and report the progress."""
        space, exploration = self._space, self.exploration
        exploration.depth = len(self._states_to(next(reversed(self._origins)))) - 1
        exploration.frontier = len(self._waiting)
        exploration.postures = len(space.citizens.states)
        exploration.steps = len(space.citizens.steps)
        exploration.courts = len(space.checker_states)
        if self._report is not None:
            self._report(exploration)

    def _states_to(self, state: SearchState) -> list[SearchState]:
        """Return the path from the initial state to `state`."""
        states = [state]
        while (origin := self._origins[states[-1]]) is not None:
            states.append(origin)
        return states[::-1]

    def _path(self, last: SearchState) -> Iterator[str]:
        """Describe the events that lead to a state."""
        for state, following in pairwise(self._states_to(last)):
            successors = self._space.successors(state)
            event = next(event for event, after in successors if after == following)
            yield _describe(self._space, state, event, following)


def _describe(
    space: StateSpace, before: SearchState, event: SearchEvent, after: SearchState | Violation
) -> str:
    """Return a one-line description of an event and its effect on the citizen."""
    line = f"{space.ids[event.citizen]} {_describe_event(space, before, event)}"
    if isinstance(after, Violation):
        return f"{line}: {after.name}"
    states = space.citizens.states.values
    old, new = before.citizens[event.citizen], after.citizens[event.citizen]
    if DEAD in (old, new):
        return line
    return "; ".join((line, *_describe_changes(states[old], states[new])))


def _describe_event(space: StateSpace, before: SearchState, event: SearchEvent) -> str:
    messages = space.citizens.messages.values
    match event.action:
        case ("receive", request):
            step = space.citizens.step(before.citizens[event.citizen], event.action)
            assert step is not None
            reply = "" if step.reply == LOST else f" / {describe_reply(messages[step.reply])}"
            return f"{RECEIVES[event.how]} {describe_request(messages[request])}{reply}"
        case ("misses", request):
            return f"gets no reply to {describe_request(messages[request])}"
        case ("results", _, replies):
            results = {id: None if reply == LOST else messages[reply] for id, reply in replies}
            return f"gets the results {describe_replies(results)}"
        case ("write", body):
            return f"is asked to write {body.decode()}"
        case (name, *subject):
            return EVENT_TEXTS[name].format(*subject)
    raise AssertionError(event)


def _describe_changes(old: CitizenState, new: CitizenState) -> Iterator[str]:
    before, after = old.visible, new.visible
    if before.top != after.top:
        yield f"it has committed {after.top}"
    if before.promised != after.promised:
        yield f"it has promised {after.promised}"
    if before.register != after.register and after.register is not None:
        yield f"it has recorded {describe_register(after.register)}"
    if new.collapsed and not old.collapsed:
        yield "it runs for election"
    if new.leads and not old.leads:
        yield "it leads"
