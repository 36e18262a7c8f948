"""A test's instructions for its island's hosts, which outlive any one host."""

import asyncio
import sys
from collections.abc import Callable, Hashable
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final, NamedTuple

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import CALLS, STARTS, Outcome, TurnKind
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.local.agent_overrides import LIBRARY, Overrides, current_overrides
from paxos_ray.machines.context import current_context
from paxos_ray.testing.local.patches import Patches


class _Settings(NamedTuple):
    """A caller's overrides and its Pydantic AI message capture, if any."""

    overrides: Overrides = ()
    capture: Any = None


_NONE: Final = _Settings()
_carried: ContextVar[_Settings | None] = ContextVar("paxos_ray settings of a test", default=None)


class _Work:
    """A run or an ordinary turn, with its caller's settings.

    A replay must not share a message list with the execution that it replaces. Each therefore gets
    its own capture, which `publish` copies to the test's.
    """

    def __init__(self, settings: _Settings) -> None:
        self._settings = settings
        self._capture: Any = None
        self._is_first = False  # whether this ran the first agent in the test's capture

    def enter(self, is_anew: bool = False) -> None:
        """Set the variables in the current context.

        `is_anew` means that the method has not run yet.
        """
        _carried.set(self._settings)
        for variable, value in self._settings.overrides:
            variable.set(value)
        if (theirs := self._settings.capture) is not None:
            if is_anew or self._capture is None:
                self._capture = type(theirs)([])
            _capture_variable().set(self._capture)

    def publish(self) -> None:
        """Copy the messages so far to the test, unless it captured another agent's."""
        theirs = self._settings.capture
        if self._capture is not None and self._capture.used and (self._is_first or not theirs.used):
            self._is_first = theirs.used = True
            theirs.messages[:] = self._capture.messages


class AgentVariables:
    """Propagates a test's `agent.override` and `capture_run_messages` to its hosts.

    Pydantic AI keeps both in context variables. No other variables are propagated: a real host does
    not inherit its caller's, and tests should reflect that. Thread-safe.

    A call or run start inherits its caller's variables, and a run keeps them until it finishes.
    Messages, timers and retries use the variables from the test's most recent use of the island.
    """

    def __init__(self) -> None:
        self._latest = _NONE
        self._sent: dict[Hashable, _Settings] = {}
        self._runs: dict[Hashable, _Work] = {}

    def note(self, subject: Hashable = None) -> None:
        """Record the caller's variables. Used as `Client.on_send`."""
        if LIBRARY not in sys.modules:
            return
        settings = _carried.get()  # a method's own overrides stay in its host
        if settings is None:
            if current_context.get() is not None or _in_loop_of_hosts():
                return
            settings = self._latest = _current_settings()
        if subject is not None:
            self._sent[subject] = settings

    def run(self, group: str, turn: Turn, run: Callable[[Turn], Outcome]) -> Outcome:
        """Run a turn with its variables, in the current context."""
        if LIBRARY not in sys.modules:
            return run(turn)
        work = self._work_of(group, turn)
        work.enter(is_anew=turn.instance is None)
        outcome = run(turn)
        work.publish()
        return outcome

    def enter_step(self, group: str, key: str, run_id: str) -> None:
        """Set a run's variables in the current context, for one of its detached steps."""
        if (work := self._runs.get((group, key, run_id))) is not None:
            work.enter()

    def _work_of(self, group: str, turn: Turn) -> _Work:
        key = turn.actor.key
        settings = self._latest
        if turn.kind in CALLS:
            settings = self._sent.get((group, key, turn.method, turn.payload), settings)
        if turn.kind in (TurnKind.ACTIVATION, TurnKind.COPY):
            return self._runs.setdefault((group, key, turn.run_id), _Work(settings))
        if turn.kind not in STARTS:
            return _Work(settings)
        name = group, key, turn.run_id
        if not turn.is_retry:
            settings = self._sent.get(name, settings)
        work = self._runs[name] = _Work(settings)
        return work


def _in_loop_of_hosts() -> bool:
    try:
        return asyncio.get_running_loop() is shared_loop()
    except RuntimeError:
        return False


def _current_settings() -> _Settings:
    if not hasattr(sys.modules[LIBRARY], "capture_run_messages"):  # it is still being imported
        return _NONE
    return _Settings(current_overrides(), copy_context().get(_capture_variable()))


@cache
def _capture_variable() -> ContextVar[Any]:
    def find() -> ContextVar[Any]:
        with sys.modules[LIBRARY].capture_run_messages():
            return next(iter(copy_context()))

    return Context().run(find)


@dataclass
class Kills:
    """The state of one `kill_at` block.

    Attributes:
        names: The steps at which hosts die. Empty means all steps.
        seen: The names of the steps that have finished in the block.
        done: The step name for each kill.
    """

    names: frozenset[str]
    seen: set[str] = field(default_factory=set)
    done: list[str] = field(default_factory=list)


@dataclass
class Plan:
    """A test's host settings. See `testing.island` for `reload` and `replay`."""

    reload: bool = False
    replay: bool = True
    kills: list[Kills] = field(default_factory=list)
    killed: set[str] = field(default_factory=set)  # tags of steps whose host was killed
    stale_queries: set[tuple[str, str]] = field(default_factory=set)  # see `StaleQueries`
    patches: Patches = field(default_factory=Patches)
    agent_variables: AgentVariables = field(default_factory=AgentVariables)

    def take_kill(self, attempt: Attempt) -> bool:
        """Return whether the host should die now instead of recording this outcome."""
        name, id = attempt.method, attempt.step.tag
        for kills in self.kills:
            kills.seen.add(name)
            if id not in self.killed and (name in kills.names or not kills.names):
                self.killed.add(id)
                kills.done.append(name)
                return True
        return False
