"""Actor calls over lines. They are signed like Ray calls (see `rpc`) but serialized only once.

An actor lists the methods that it serves over lines in a table. See `line_methods`.
"""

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
"""Methods whose argument and result are already sealed and are sent as is."""

ECHO = "echo"
"""A no-op method that tests whether a line still works."""

WATCH = "watch_session"
"""A relay's method. Its arguments are a session or None, and a `ProcessTree`."""

ASK_CITIZEN = "ask_citizen"
"""A relay's method. Its arguments are a citizen's ID, a method and its arguments."""

ASK_HOST = "ask_host"
"""A relay's or citizen's method. Its arguments are a host's ID, a method and its arguments."""

Done = Callable[[Any, Exception | None], None]
"""A callback that receives a call's result or error."""

# -- the caller -------------------------------------------------------------------------------


def call_by_line(
    line: Line, credentials: Credentials, method: str, arguments: tuple[Any, ...], done: Done
) -> None:
    """Call a method over a line."""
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
    """Send an echo and return an event that is set when it comes back or the line closes."""
    echoed = asyncio.Event()
    line.call(ECHO, b"", lambda *_: echoed.set())
    return echoed


# -- the called actor -------------------------------------------------------------------------


class ServedMethod(NamedTuple):
    """An entry in an actor's method table.

    Attributes:
        function: The implementation. It runs on the lines' event loop, so it must be fast or a
            coroutine function. For a method in `BYTES`, it takes the sealed argument and a
            `Respond` callback, which it calls immediately or later.
        pool: The thread pool to run a slow function in.
        then: Called after a fast function's response has been sent.
    """

    function: Callable[..., Any]
    pool: Executor | None = None
    then: Callable[[], object] | None = None


def line_methods(
    credentials: Credentials, table: Mapping[str, ServedMethod | Callable[..., Any]]
) -> dict[str, LineMethod]:
    """Build the methods for a `LineServer`: the echo, plus the entries in `table`.

    Each entry is wrapped to verify calls and sign responses. A bare function is shorthand for a
    `ServedMethod` without options.
    """
    methods: dict[str, LineMethod] = {ECHO: lambda argument, respond: respond(argument, None)}
    for name, entry in table.items():
        served = entry if isinstance(entry, ServedMethod) else ServedMethod(entry)
        methods[name] = _SignedMethod(credentials, name, served).handler()
    return methods


class _SignedMethod:
    """Wraps one method to verify its calls and sign its responses."""

    def __init__(self, credentials: Credentials, name: str, served: ServedMethod) -> None:
        self._credentials = credentials
        self._name = name
        self._function, self._pool, self._then = served

    def handler(self) -> LineMethod:
        """Return the handler for this kind of method. It is chosen once rather than per call."""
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
            except Exception as error:  # noqa: BLE001 - passed to the caller
                respond(None, error)

        spawn(run())

    def _run_in_pool(self, signed: bytes, respond: Respond) -> None:
        loop = asyncio.get_running_loop()

        def respond_in_loop(result: bytes | None, error: BaseException | None) -> None:
            loop.call_soon_threadsafe(respond, result, error)

        def run() -> None:
            try:
                self._run(signed, respond_in_loop)
            except BaseException as error:  # noqa: BLE001 - passed to the caller
                respond_in_loop(None, error)

        assert self._pool is not None
        self._pool.submit(copy_context().run, run)  # the context carries the message version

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
