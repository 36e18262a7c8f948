"""Detects steps that mutate their workflow's values, which a replay would miss.

A method is suspended between activations, so any change during that time comes from a step. A run
whose step changed its actor fails. The step's outcome is never recorded, not even as a late one, so
a retry runs the step again with the same idempotency keys, as it would after a crash.
"""

import math
import threading
from collections.abc import Callable, Container, Iterable
from itertools import islice
from types import (
    FunctionType,
)
from typing import Any, Final

from paxos_ray.durable.runtime.diagnostics.object_snapshots import Place, Role, Snapshot
from paxos_ray.durable.workflows.diagnostics.identity_hints import describe_steps
from paxos_ray.durable.workflows.journal import (
    ERROR,
    FAILED_ATTEMPT,
    RESULT,
    Entry,
    Version,
    parse_seed,
)
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.errors import format_error
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.wire.errors import NotDeterministic

# Watching a call takes a read in each activation. Beyond these limits, it is cheaper to find out
# once whether the call reaches the actor.
_MAX_CALLS: Final = 16
_MAX_CALL_SIZE: Final = 200


def may_share(attempt: Attempt) -> bool:
    """Return whether an attempt's function or arguments could refer to the method's values."""
    call: Any = attempt.step.call
    if attempt.is_detached or attempt.step.target.is_remote or type(call) is FunctionType:
        return False
    is_global = type(call.func) is FunctionType and "<" not in call.func.__qualname__
    return not (is_global and ATOMS.issuperset(map(type, (*call.args, *call.keywords.values()))))


class StepWatch:
    """Watches what the running steps of one run can reach. Thread-safe.

    Args:
        forbidden: The roles of the objects that a step must not change.
        warn: Called with a description of any other change.
    """

    def __init__(self, actor: Any, forbidden: Container[Role], warn: Callable[[str], None]) -> None:
        self._actor = actor
        self._forbidden = forbidden
        self._warn = warn
        self._lock = threading.Lock()
        self._by_call: dict[Attempt, None] = {}  # their functions and arguments are watched
        self._by_state: dict[Attempt, None] = {}  # the whole actor is watched for them
        self._snapshots: list[Snapshot] = []
        self.mistake = ""
        """Why the run must fail, if it must."""

    def pause(self) -> None:
        """Look for changes, and stop watching because the method is about to run."""
        with self._lock:
            self._check()
            self._snapshots = []

    def resume(self, new: list[Attempt]) -> None:
        """Watch again after an activation, which starts the `new` attempts."""
        with self._lock:
            for attempt in [*self._by_call, *islice(self._by_state, _MAX_CALLS)]:
                if attempt.is_over and not attempt.is_called:  # it may never report its end
                    self._forget(attempt)
            calls = list(map(self._read_call, self._by_call))
            state = None
            max_size = math.inf if Role.ARGUMENT in self._forbidden else _MAX_CALL_SIZE
            for attempt in new:
                call = self._read_call(attempt, max_size)
                may_reach = bool(call.actors) or call.has_array
                if call.size <= max_size and len(calls) < _MAX_CALLS:
                    calls.append(call)
                    self._by_call[attempt] = None
                    attempt.watch = self
                elif not may_reach:
                    state = state or self._read_actor()
                    may_reach = not state.places.keys().isdisjoint(call.places.keys())
                if may_reach:
                    self._by_state[attempt] = None
                    attempt.watch = self
            self._snapshots = [state or self._read_actor(), *calls] if self._by_state else calls

    def checked(self, attempt: Attempt, outcome: Entry) -> Entry:
        """Stop watching an attempt. Returns its outcome, or a failure if the run must fail."""
        with self._lock:
            self._check()
            self._forget(attempt)
        if self.mistake and outcome.kind in (RESULT, ERROR, FAILED_ATTEMPT):
            error = format_error(NotDeterministic(self.mistake))
            return Entry(FAILED_ATTEMPT, outcome.name, error=error, time_ms=outcome.time_ms)
        return outcome

    def _check(self) -> None:
        if self.mistake or not (self._by_call or self._by_state):
            return
        changes = [change for snapshot in self._snapshots for change in snapshot.changes()]
        if not changes:
            return
        state = self._read_actor().places
        places = [it if it.role is Role.STATE else state.get(id, it) for id, it in changes]
        suspects = self._by_call | self._by_state
        if place := next((each for each in places if each.role in self._forbidden), None):
            self.mistake = _describe(place, suspects)
        elif place := next((each for each in places if each.name), None):
            self._warn(_describe(place, suspects))

    def _forget(self, attempt: Attempt) -> None:
        self._by_call.pop(attempt, None)
        self._by_state.pop(attempt, None)
        attempt.watch = None

    def _read_call(self, attempt: Attempt, max_size: float = math.inf) -> Snapshot:
        snapshot = Snapshot(type(self._actor), max_size)
        snapshot.add_call(attempt.step.call, attempt.method)
        return snapshot

    def _read_actor(self) -> Snapshot:
        snapshot = Snapshot(type(self._actor))
        snapshot.add_actor(self._actor)
        return snapshot


class CopyWatch:
    """Watches the copy of its actor that a detached attempt has in its own process."""

    def __init__(self, attempt: Attempt, actor_class: type) -> None:
        self._state = Snapshot(actor_class)
        version, _ = parse_seed(attempt.step.seed)
        if version >= Version.UNCHANGED_ACTORS:
            call = Snapshot(actor_class)
            call.add_call(attempt.step.call, attempt.method)
            for actor in call.actors:
                self._state.add_actor(actor)

    def checked(self, attempt: Attempt, outcome: Entry) -> Entry:
        """Return the attempt's outcome, or an error if it succeeded by changing the copy."""
        for _, place in self._state.changes() if outcome.kind == RESULT else ():
            error = NotDeterministic(_describe(place, [attempt]))
            return error_entry(attempt.step, error, is_final=True)
        return outcome


def _describe(place: Place, suspects: Iterable[Attempt]) -> str:
    steps = describe_steps([attempt.step for attempt in suspects], ())
    return (
        f"{place.name} was changed during {steps}, which a replay does not run. Let the step "
        "return the value, and store it in the method"
    )
