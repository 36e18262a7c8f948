"""A client whose coordinator and citizens answer as a test says."""

import asyncio
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from paxos_ray.client.event_loop import in_thread, shared_loop
from paxos_ray.core import Position
from paxos_ray.wire.messages import ClientAnswer

BEGAN = Position(1, 1)
GOVERNMENT = SimpleNamespace(position=BEGAN, majority=("a",), parliament=("a",), constituents=())


class Process:
    """An actor whose methods answer with the result of a function, or its error."""

    def __init__(self, **answers: Callable[..., Any]) -> None:
        self.answers, self.actor = answers, self

    def ask(self, method: str, arguments: tuple[Any, ...], done: Callable[..., None]) -> None:
        async def answer() -> None:
            try:
                outcome = await in_thread(self.answers[method], *arguments), None
            except Exception as error:  # noqa: BLE001 - it is the answer
                outcome = None, error
            done(*outcome)

        self.task = asyncio.get_running_loop().create_task(answer())


def coordinator(**answers: Callable[..., Any]) -> Process:
    named: dict[str, Callable[..., Any]] = {
        "progress": lambda: SimpleNamespace(government=GOVERNMENT),
        "holders": lambda *_: ("a",),
    }
    return Process(**(named | answers))


class Client:
    """The parts of a client that `EventReader` needs. The log ends at `top`."""

    closed_by: Exception | None = None
    is_frozen = False

    def __init__(
        self, coordinator: Process, successor: Process | None = None, **citizens: Process
    ) -> None:
        self.link: Any = SimpleNamespace(
            island="rome",
            known=threading.Event(),
            coordinator=coordinator,
            citizens=lambda: tuple(citizens),
            citizen=citizens.get,
            ask_deputy=AsyncMock(return_value=None),
        )
        self.link.known.set()
        self.successor = successor
        self.followed = threading.Event()
        self.located = [OSError("away"), ClientAnswer(BEGAN, b"")]

    def follow(self) -> bool:
        self.followed.set()
        self.link.coordinator = self.successor
        return self.successor is not None

    def locate(self, done: Any, failed: Any) -> None:
        outcome = self.located.pop(0)
        shared_loop().call_soon(done if isinstance(outcome, ClientAnswer) else failed, outcome)
