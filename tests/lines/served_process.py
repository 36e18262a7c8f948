"""A server of lines on this machine, and calls of it."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import uvloop

from paxos_ray import InvalidArgument
from paxos_ray.lines.line import Line
from paxos_ray.lines.server import LineServer, Respond
from paxos_ray.wire.reports import LineAddress

SOON_S = 30.0
HERE = "127.0.0.1"


class Process:
    """Serves a few methods."""

    def __init__(self) -> None:
        self.kept: list[Respond] = []  # calls of `keep`, which are not answered
        self.server = LineServer(
            {"echo": self.echo, "nothing": self.nothing, "fail": self.fail, "keep": self.keep}
        )

    def echo(self, argument: bytes, answer: Respond) -> None:
        answer(argument, None)

    def nothing(self, argument: bytes, answer: Respond) -> None:
        answer(None, None)

    def fail(self, argument: bytes, answer: Respond) -> None:
        if argument == b"ours":
            raise InvalidArgument("not that")
        answer(None, ZeroDivisionError("a user's"))

    def keep(self, argument: bytes, answer: Respond) -> None:
        self.kept.append(answer)


def served(scenario: Callable[[Process, LineAddress], Coroutine[Any, Any, None]]) -> None:
    """Run `scenario` with a process that accepts lines."""

    async def run() -> None:
        process = Process()
        address = await process.server.listen(HERE)
        async with asyncio.timeout(SOON_S):
            await scenario(process, address)
        process.server.close()

    asyncio.run(run())
    uvloop.run(run())


async def called(line: Line, method: str, argument: bytes = b"") -> bytes | None:
    answered: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()

    def done(result: bytes | None, error: Exception | None) -> None:
        if error is None:
            answered.set_result(result)
        else:
            answered.set_exception(error)

    line.call(method, argument, done)
    return await answered
