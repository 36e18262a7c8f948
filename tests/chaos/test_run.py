"""A run that fails or is interrupted cleans up. The island is a fake."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock

import pytest

from paxos_ray.chaos import run
from paxos_ray.chaos.checks import CallHistory
from paxos_ray.chaos.faults import FAULTS, Undo
from paxos_ray.chaos.run import Chaos, Plan
from paxos_ray.chaos.schedule import Round, Strike
from paxos_ray.wire.errors import TimedOut


class FakeIsland:
    name = "shop"
    population = 3
    autoscale = None

    def __init__(self, actions: list[str]) -> None:
        self.actions = actions
        self.left = ["sold"]

    def status(self) -> Any:
        return self

    def actors(self, *_: object, **options: object) -> None:
        pass

    def objects(self) -> list[str]:
        return self.left

    def retire(self, name: str) -> None:
        self.actions.append(f"{name.rpartition('/')[2]} retired")


class FakeTarget:
    own_node_id = "home"

    def __init__(self, *_: object) -> None:
        pass

    def begin_round(self) -> None:
        pass

    def await_recovery(self, limit_s: float) -> str | None:
        return None


@contextmanager
def reading_log(chaos: Chaos) -> Iterator[None]:
    island: Any = chaos._island
    island.actions.append("log read")
    try:
        yield
    finally:
        island.actions.append("log closed")


class FakeClientPool:
    """Clients of one object. A test can set that they do not start, or get no responses."""

    starts = True
    answers = True

    def __init__(
        self, island: FakeIsland, load: Any, _clients: int, _home: str, history: CallHistory
    ) -> None:
        self.island = island
        self.object = f"{load.run}/count"
        self.history = history

    def begin(self) -> None:
        self.island.actions.append("clients started")
        self.island.left.append(self.object)
        if not self.starts:
            raise TimedOut("Ray does not list its nodes")
        if self.answers:
            self.history.answered = 1
            self.history.transfers["first"] = Mock()

    def end(self) -> None:
        self.island.actions.append("clients ended")


def interrupted(target: Any, strike: Strike, undo: Undo) -> str:
    """A fault during which the user presses Ctrl-C."""
    undo(target.island.actions.append, "fault ended")
    raise KeyboardInterrupt


@pytest.fixture
def actions(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The actions of the run, in order."""
    monkeypatch.setattr(run, "HEAL_S", 0.0)
    monkeypatch.setattr(Chaos, "_reading_log", reading_log)
    monkeypatch.setattr(run, "ClientPool", FakeClientPool)
    monkeypatch.setattr(run, "Target", FakeTarget)
    return []


def make_chaos(actions: list[str]) -> Chaos:
    island: Any = FakeIsland(actions)
    chaos = Chaos(island, Plan(("freeze",)), lambda message: None)
    target: Any = chaos._target
    target.island = island
    return chaos


END = ["clients ended", "log closed", "count retired"]


@pytest.mark.parametrize("trouble", ["starts", "answers"])
def test_clients_that_cannot_start_leave_nothing_behind(
    actions: list[str], monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    monkeypatch.setattr(FakeClientPool, trouble, False)
    with pytest.raises(TimedOut):
        make_chaos(actions).run()
    assert actions == ["log read", "clients started", *END]


def test_after_an_interrupt_the_current_fault_is_undone(
    actions: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    strikes = (Strike("freeze", "leader", 0.0),)
    monkeypatch.setattr(run, "rounds", lambda *_: [Round(1, 0.0, 0.0, strikes)])
    monkeypatch.setitem(FAULTS, "freeze", interrupted)
    with pytest.raises(KeyboardInterrupt):
        make_chaos(actions).run()
    assert actions == ["log read", "clients started", "fault ended", *END]


def test_without_the_log_no_client_starts(
    actions: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise TimedOut("the log cannot be read")

    monkeypatch.setattr(Chaos, "_reading_log", refuse)
    with pytest.raises(TimedOut):
        make_chaos(actions).run()
    assert actions == []
