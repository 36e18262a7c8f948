"""Drives a machine and its model alike. Results, queries, events and due times must agree."""

from typing import Any

import pytest

from paxos_ray.core.position import Position
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.values.digest import canonical, digest
from tests.machines.standard.expected import expected_events
from tests.simulator.workloads.models import MODELS, CallContext, Refusal, expired_keys

SESSIONS = tuple(Position(1, number) for number in (1, 2, 3))


class Twins:
    """A machine, and the state of its model. `now` is the stamp of the next call."""

    def __init__(self, machine: type[Standard]) -> None:
        self.machine = machine()
        self.model: Any = MODELS.get(machine.kind)  # a rate limiter has none
        self.state = self.model and self.model.initial
        self.now = 1_000
        self.entry = 0

    def call(self, session: Position, method: str, *arguments: Any) -> Any:
        """Make the call on both. Return the result, or the exception that the machine raised."""
        before = self.state, self.machine.snapshot()
        where = CallContext(tuple(session), self.now)
        self.state, result = self.model.step(self.state, method, (where, *arguments))
        actual, events = self._done(session, method, arguments)
        if isinstance(result, Refusal):
            assert isinstance(actual, MachineError), f"{actual!r}, not {result.error}"
            assert type(actual).__name__ == result.error
            assert self.state == before[0]
            assert canonical(self.machine.snapshot()) == canonical(before[1])
        else:
            assert not isinstance(actual, Exception), f"{actual!r}, not {result!r}"
            assert canonical(actual) == canonical(result), f"{actual!r}, not {result!r}"
        self._agree(before[0], method, events)
        return actual

    def ask(self, method: str, *arguments: Any) -> Any:
        """Query both and return the answer."""
        _, expected = self.model.step(
            self.state, method, (CallContext((1, 1), self.now), *arguments)
        )
        if isinstance(expected, Refusal):
            with pytest.raises(MachineError) as raised:
                self.machine.query(method, arguments)
            assert type(raised.value).__name__ == expected.error
            return None
        actual = self.machine.query(method, arguments)
        assert canonical(actual) == canonical(expected), f"{actual!r}, not {expected!r}"
        return actual

    def wait(self, span_ms: int) -> None:
        """Let time pass, and do what is due."""
        self.now += span_ms
        before = self.state
        over = expired_keys(self.model, self.state, self.now)
        self.state, _ = self.model.step(self.state, "over", (CallContext((0, 0), self.now), over))
        context = self._context(SESSIONS[0])
        while hasattr(self.machine, "due") and (at := self.machine.due()) and at <= self.now:
            self.machine.tick(context)
        self._agree(before, "over", context.events)

    def end(self, session: Position) -> None:
        """End a session."""
        before = self.state
        where = CallContext(tuple(session), self.now)
        self.state, _ = self.model.step(self.state, "session_ended", (where,))
        context = self._context(SESSIONS[0])
        if hasattr(self.machine, "session_ended"):
            self.machine.session_ended(session, context)
        self._agree(before, "session_ended", context.events)

    def restore(self) -> None:
        """Continue with another machine that is restored from a snapshot."""
        snapshot = self.machine.snapshot()
        other = type(self.machine)()
        other.restore(snapshot)
        assert digest(other.snapshot()) == digest(snapshot)
        self.machine = other

    def _done(self, session: Position, method: str, arguments: tuple[Any, ...]) -> Any:
        context = self._context(session)
        try:
            return self.machine.apply(method, arguments, context), context.events
        except MachineError as error:
            return error, []  # the replica withdraws the events of a call that fails

    def _agree(self, before: Any, method: str, events: list[Any]) -> None:
        expected_events(self.machine.kind, before, self.state, method, events)
        due = self.model.due(self.state)
        expected = due[0][0] if due else None
        assert getattr(self.machine, "due", lambda: None)() == expected

    def _context(self, session: Position) -> Any:
        self.entry += 1
        return Recording(Position(2, self.entry), self.now, session)


class Recording(Context):
    """Records published events as `(key, event)`."""

    def __init__(self, position: Position, stamp: int, session: Position) -> None:
        super().__init__(position, stamp, session)
        self.events: list[tuple[Any, Any]] = []

    def publish(self, event: Any, key: Any = None) -> None:
        self.events.append((key, event))
