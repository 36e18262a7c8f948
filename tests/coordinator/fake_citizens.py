"""Stand-ins for the actors of citizens, and for `ray.kill`."""

import asyncio
from collections.abc import Generator
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import RaySystemError

from paxos_ray.coordinator.relaying import members
from paxos_ray.wire.reports import Identity, Introduction
from paxos_ray.wire.settings import Settings, TargetSize

INTRODUCTION = Introduction(
    Identity("b", "rome", "b's", False), 1, "here", 0, False, Settings(), TargetSize(1, 3)
)


class Call:
    """A call to a citizen, which can be awaited any number of times."""

    def __init__(self, answered: asyncio.Event) -> None:
        self._answered = answered

    def __await__(self) -> Generator[Any, None, bytes]:
        yield from self._answered.wait().__await__()
        return b"reply"


class Silent:
    """The handle of an actor that answers no call until `goes_on` is set."""

    def __init__(self) -> None:
        self._actor_id = b"id"
        self.calls = 0
        self.goes_on = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        return SimpleNamespace(remote=self._call)

    def _call(self, *_: object) -> Call:
        self.calls += 1
        return Call(self.goes_on)


class FakeKill:
    """A fake of `ray.kill`, which raises the errors `fails` before it succeeds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *fails: Exception) -> None:
        self.tried = 0
        self._fails = list(fails)
        monkeypatch.setattr("ray.kill", self._kill)
        monkeypatch.setattr(members, "_KILL_RETRY_DELAY_S", 0.001)
        monkeypatch.setattr(members, "_STOP_TIMEOUT_S", 0.001)

    def _kill(self, _: object) -> None:
        self.tried += 1
        if self._fails:
            raise self._fails.pop(0)


AWAY = RaySystemError("the control service is away")
