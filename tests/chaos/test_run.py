"""A run that fails or is interrupted cleans up. The island is a fake."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from paxos_ray.chaos import run
from paxos_ray.chaos.checks import Book
from paxos_ray.chaos.faults import FAULTS, Undo
from paxos_ray.chaos.run import Chaos, Plan
from paxos_ray.chaos.schedule import Round, Strike
from paxos_ray.wire.errors import TimedOut


class FakeIsland:
    name = "shop"
    population = 3

    def __init__(self, told: list[str]) -> None:
        self.told = told
        self.left = ["sold"]

    def status(self) -> Any:
        return self

    def objects(self) -> list[str]:
        return self.left

    def retire(self, name: str) -> None:
        self.told.append(f"{name.rpartition('/')[2]} retired")


class FakeScene:
    here = "home"

    def __init__(self, *_: object) -> None:
        pass

    def begin_round(self) -> None:
        pass

    def await_rest(self, limit_s: float) -> str | None:
        return None


@contextmanager
def observed(chaos: Chaos) -> Iterator[None]:
    island: Any = chaos._island
    island.told.append("log read")
    try:
        yield
    finally:
        island.told.append("log closed")


class FakeCrew:
    """Clients of one object. A test can set that they do not start, or get no answers."""

    starts = True
    answers = True

    def __init__(
        self, island: FakeIsland, load: Any, _clients: int, _home: str, book: Book
    ) -> None:
        self.island = island
        self.object = f"{load.run}/count"
        self.book = book

    def begin(self) -> None:
        self.island.told.append("clients started")
        self.island.left.append(self.object)
        if not self.starts:
            raise TimedOut("Ray does not list its nodes")
        self.book.answered = int(self.answers)

    def end(self) -> None:
        self.island.told.append("clients ended")


def interrupted(scene: Any, strike: Strike, undo: Undo) -> str:
    """A fault during which the user presses Ctrl-C."""
    undo(scene.island.told.append, "fault ended")
    raise KeyboardInterrupt


@pytest.fixture
def told(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The actions of the run, in order."""
    monkeypatch.setattr(run, "HEAL_S", 0.0)
    monkeypatch.setattr(Chaos, "_observed", observed)
    monkeypatch.setattr(run, "Crew", FakeCrew)
    monkeypatch.setattr(run, "Scene", FakeScene)
    return []


def made(told: list[str]) -> Chaos:
    island: Any = FakeIsland(told)
    chaos = Chaos(island, Plan(("freeze",)), lambda what: None)
    scene: Any = chaos._scene
    scene.island = island
    return chaos


END = ["clients ended", "log closed", "count retired"]


@pytest.mark.parametrize("trouble", ["starts", "answers"])
def test_clients_that_cannot_start_leave_nothing_behind(
    told: list[str], monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    monkeypatch.setattr(FakeCrew, trouble, False)
    with pytest.raises(TimedOut):
        made(told).run()
    assert told == ["log read", "clients started", *END]


def test_after_an_interrupt_the_current_fault_is_undone(
    told: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    strikes = (Strike("freeze", "leader", 0.0),)
    monkeypatch.setattr(run, "rounds", lambda *_: [Round(1, 0.0, 0.0, strikes)])
    monkeypatch.setitem(FAULTS, "freeze", interrupted)
    with pytest.raises(KeyboardInterrupt):
        made(told).run()
    assert told == ["log read", "clients started", "fault ended", *END]


def test_without_the_log_no_client_starts(told: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise TimedOut("the log does not stand")

    monkeypatch.setattr(Chaos, "_observed", refuse)
    with pytest.raises(TimedOut):
        made(told).run()
    assert told == []
