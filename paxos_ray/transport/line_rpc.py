"""How calls of actors travel by lines: signed like those by Ray, but packed only once."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from contextvars import copy_context
from typing import Any

from paxos_ray.lines.line import Line
from paxos_ray.lines.server import LineMethod, Respond
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.errors import InvalidArgument, NotAdmitted
from paxos_ray.wire.signing import Credentials

BYTES = frozenset({"write", "read", "receive"})
"""Methods whose argument and result are sealed already. They travel as they are."""

ECHO = "echo"
"""A method that does nothing. It shows whether a line still works."""

Done = Callable[[Any, Exception | None], None]
"""Gets the result of a call, or its error."""


def call_by(
    line: Line, credentials: Credentials, method: str, arguments: tuple[Any, ...], done: Done
) -> None:
    """Call a method by this line."""
    body = arguments[0] if method in BYTES else seal(arguments, False, line.version)

    def answered(signed: bytes | None, error: Exception | None) -> None:
        result = None
        if signed is not None:
            try:
                result = credentials.verify(method + "<", signed)
                result = bytes(result) if method in BYTES else unseal(result)
            except NotAdmitted as refused:
                error = refused
        done(result, error)

    line.call(method, credentials.sign(method + ">", body), answered)


def called_by_line(credentials: Credentials, name: str, method: Callable[..., Any]) -> LineMethod:
    """A method as lines call it. It runs in the event loop of the lines, so it must take little
    time."""

    def call(signed: bytes, answer: Respond) -> None:
        answer(_answer(credentials, name, method(*_arguments(credentials, name, signed))), None)

    return call


def awaited_by_line(
    credentials: Credentials, name: str, method: Callable[..., Awaitable[Any]]
) -> LineMethod:
    """The same for a coroutine function, which may wait long."""
    tasks: set[asyncio.Task[None]] = set()  # the event loop does not keep them alive

    def call(signed: bytes, answer: Respond) -> None:
        arguments = _arguments(credentials, name, signed)

        async def run() -> None:
            try:
                answer(_answer(credentials, name, await method(*arguments)), None)
            except Exception as error:  # noqa: BLE001 - the caller gets it
                answer(None, error)

        task = asyncio.get_running_loop().create_task(run())
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    return call


def _arguments(credentials: Credentials, name: str, signed: bytes) -> tuple[Any, ...]:
    arguments = unseal(credentials.verify(name + ">", signed))
    if not isinstance(arguments, tuple):
        raise InvalidArgument(f"that is no call of {name}")
    return arguments


def _answer(credentials: Credentials, name: str, result: Any) -> bytes:
    return credentials.sign(name + "<", seal(result, False, reply_version()))


def in_thread_of(pool: Executor, method: LineMethod) -> LineMethod:
    """The same method, run by a thread of `pool`, because it may take long."""

    def call(signed: bytes, answer: Respond) -> None:
        loop = asyncio.get_running_loop()

        def answered(result: bytes | None, error: BaseException | None) -> None:
            loop.call_soon_threadsafe(answer, result, error)

        def run() -> None:
            try:
                method(signed, answered)
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                answered(None, error)

        pool.submit(copy_context().run, run)  # the context has the version of messages

    return call


def passed_by_line(
    credentials: Credentials, name: str, method: Callable[[bytes, Respond], None]
) -> LineMethod:
    """The same for one of the methods `BYTES`. It gives its answer itself, now or later."""

    def call(signed: bytes, answer: Respond) -> None:
        def answered(result: bytes | None, error: BaseException | None) -> None:
            answer(None if result is None else credentials.sign(name + "<", result), error)

        method(bytes(credentials.verify(name + ">", signed)), answered)

    return call
