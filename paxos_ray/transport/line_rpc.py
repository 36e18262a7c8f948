"""Calls of actors by lines: signed like those by Ray (see `rpc`), but packed only once.

An actor lists the methods that it serves by lines in a table, see `line_methods`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from contextvars import copy_context
from typing import Any, NamedTuple

from paxos_ray.lines.line import Line
from paxos_ray.lines.server import LineMethod, Respond
from paxos_ray.retry import spawn
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.errors import InvalidArgument, NotAdmitted
from paxos_ray.wire.signing import Credentials

BYTES = frozenset({"write", "read", "receive", "exchange"})
"""Methods whose argument and result are sealed already. They travel as they are."""

ECHO = "echo"
"""A method that does nothing. It shows whether a line still works."""

Done = Callable[[Any, Exception | None], None]
"""A callback for the result of a call, or its error."""

# -- the caller -------------------------------------------------------------------------------


def call_by_line(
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


def send_echo(line: Line) -> asyncio.Event:
    """Check whether a line works. The event is set when the echo arrives, or the line is closed."""
    echoed = asyncio.Event()
    line.call(ECHO, b"", lambda *_: echoed.set())
    return echoed


# -- the called actor -------------------------------------------------------------------------


class ServedMethod(NamedTuple):
    """An entry of an actor's table of methods.

    `function` runs in the event loop of the lines, so it must be quick, or a coroutine function. A
    slow one needs a `pool` of threads. `then` is called after a quick one has been answered.

    The function of one of the methods `BYTES` takes the sealed argument and a `Respond`, which it
    calls now or later."""

    function: Callable[..., Any]
    pool: Executor | None = None
    then: Callable[[], object] | None = None


def line_methods(
    credentials: Credentials, table: Mapping[str, ServedMethod | Callable[..., Any]]
) -> dict[str, LineMethod]:
    """The methods for a `LineServer`: the echo, and those of `table`, which then verify each call
    and sign its answer. A function in the table is short for a `ServedMethod` without options."""
    methods: dict[str, LineMethod] = {ECHO: lambda argument, respond: respond(argument, None)}
    for name, entry in table.items():
        served = entry if isinstance(entry, ServedMethod) else ServedMethod(entry)
        methods[name] = _SignedMethod(credentials, name, served).handler()
    return methods


class _SignedMethod:
    """Verifies the calls of one method, runs it, and signs its answers."""

    def __init__(self, credentials: Credentials, name: str, served: ServedMethod) -> None:
        self._credentials = credentials
        self._name = name
        self._function, self._pool, self._then = served

    def handler(self) -> LineMethod:
        """The way to run this kind of method. It is chosen once, and not for each call."""
        if self._name in BYTES:
            return self._pass_on
        if self._pool is not None:
            return self._run_in_pool
        return self._run_as_task if inspect.iscoroutinefunction(self._function) else self._run

    def _run(self, signed: bytes, respond: Respond) -> None:
        respond(self._pack(self._function(*self._unpack(signed))), None)
        if self._then is not None:
            self._then()

    def _run_as_task(self, signed: bytes, respond: Respond) -> None:
        arguments = self._unpack(signed)

        async def run() -> None:
            try:
                respond(self._pack(await self._function(*arguments)), None)
            except Exception as error:  # noqa: BLE001 - the caller gets it
                respond(None, error)

        spawn(run())

    def _run_in_pool(self, signed: bytes, respond: Respond) -> None:
        loop = asyncio.get_running_loop()

        def respond_in_loop(result: bytes | None, error: BaseException | None) -> None:
            loop.call_soon_threadsafe(respond, result, error)

        def run() -> None:
            try:
                self._run(signed, respond_in_loop)
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                respond_in_loop(None, error)

        assert self._pool is not None
        self._pool.submit(copy_context().run, run)  # the context has the version of messages

    def _pass_on(self, signed: bytes, respond: Respond) -> None:
        credentials, name = self._credentials, self._name

        def sign(result: bytes | None, error: BaseException | None) -> None:
            respond(None if result is None else credentials.sign(name + "<", result), error)

        self._function(bytes(credentials.verify(name + ">", signed)), sign)

    def _unpack(self, signed: bytes) -> tuple[Any, ...]:
        arguments = unseal(self._credentials.verify(self._name + ">", signed))
        if not isinstance(arguments, tuple):
            raise InvalidArgument(f"malformed call of {self._name}")
        return arguments

    def _pack(self, result: Any) -> bytes:
        return self._credentials.sign(self._name + "<", seal(result, False, reply_version()))
