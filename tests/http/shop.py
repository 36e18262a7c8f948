"""The class that the tests of the router serve."""

import os
import time
from typing import Annotated, Any
from uuid import UUID, uuid4

from pydantic import BaseModel, Field

from paxos_ray import TimedOut, UnknownRun, context, query, step, workflow

SECRET = "the password of the database"


class SoldOut(ValueError):
    pass


class Line(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    article: str
    count: Annotated[int, Field(ge=1, le=99)] = 1


def say(words: list[str]) -> None:
    for word in words:
        context().emit(word)


def error_named(name: str) -> Exception:
    if name == "task":
        from ray.exceptions import RayTaskError

        cause = ValueError("no rope is left")
        return RayTaskError(
            "f", f"Traceback: {SECRET}", cause, "f", 1, "node"
        ).as_instanceof_cause()
    kinds = {"timeout": TimeoutError, "nested": UnknownRun, "bug": KeyError, "late": TimedOut}
    return kinds[name](SECRET) if name in kinds else SoldOut("no rope is left")


class Order:
    def __init__(self) -> None:
        self.lines: list[Line] = []

    def add(self, line: Line, note: Any = None) -> Line:
        self.lines.append(line)
        return line

    @query
    def count(self) -> int:
        return len(self.lines)

    @query
    def find(self, article: str = "rope") -> list[Line]:
        return [line for line in self.lines if line.article == article]

    @workflow
    async def place(self, line: Line, signal: str = "") -> Any:
        self.lines.append(line)
        await step(say, line.article.split("|"))
        return await context().receive(signal) if signal else "placed"

    def echo(self, json: int, timeout_s: int, _model: int = 3) -> list[int]:
        return [json, timeout_s, _model]

    def linger(self, gate: str) -> None:
        open(f"{gate}.reached", "w").close()
        while not os.path.exists(gate):
            time.sleep(0.01)

    def row(self) -> Line:
        return {"article": "rope", "cost": SECRET}

    def fail(self, how: str):
        if how == "opaque":
            return object()
        raise error_named(how)

    @workflow
    async def crash(self, how: str):
        if how != "opaque":
            raise error_named(how)
        for value in (b"\xff", float("nan")):
            context().emit(value)
        return b"\xff"

    @workflow
    async def hidden(self) -> None:
        await context().receive("approval")

    def spread(self, *lines: Line) -> None:
        pass

    def explain(self, error: SoldOut) -> None:
        pass
