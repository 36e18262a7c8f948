"""Calls to the actors of an island. Each call and each answer is sealed, and signed if the island
has a secret. Nothing is read before its signature is verified.

`signed_methods` wraps all public methods of an actor's class, so that none is forgotten. Callers
use a `Peer`, whose methods are called like those of Ray's handles."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future, InvalidStateError
from functools import partial
from types import SimpleNamespace
from typing import Any, TypeVar

import ray
from ray.exceptions import ActorDiedError, GetTimeoutError, RayActorError, RayError, RayTaskError

from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.lines.line import Line
from paxos_ray.released_names import keep_names
from paxos_ray.transport import ray_client, ray_shutdown
from paxos_ray.transport.line_rpc import Done, call_by
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.wire.codec import (
    is_long,
    reply_version,
    seal,
    seal_call,
    set_reply_version,
    unseal,
    version_of,
)
from paxos_ray.wire.errors import InvalidArgument, NotAdmitted, PaxosError, TimedOut
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.signing import Credentials

INTRODUCTORY = frozenset({"greet", "testify"})
"""Methods for callers that do not know the island's cluster id yet."""

UNGUARDED = frozenset({"probe"})
"""Methods that need no signature: they do nothing and tell nothing."""

T = TypeVar("T", bound=type)
E = TypeVar("E", bound=BaseException)


def pack(
    credentials: Credentials,
    method: str,
    arguments: tuple[Any, ...],
    version: int = BASELINE_VERSION,
) -> bytes:
    """A call of `method`, signed, in that version of messages."""
    return _serving(credentials, method).sign(method + ">", seal_call(arguments, version))


def unpack(credentials: Credentials, method: str, signed: object) -> tuple[Any, ...]:
    """The arguments of a call, which is to be answered in the highest version of messages that both
    sides know. Raises `NotAdmitted`, `InvalidArgument`."""
    sealed = _serving(credentials, method).verify(method + ">", signed)
    arguments = unseal(sealed)
    if not isinstance(arguments, tuple):
        raise InvalidArgument(f"that is no call of {method}")
    set_reply_version(version_of(sealed))
    return arguments


def pack_answer(
    credentials: Credentials, method: str, result: Any, version: int | None = None
) -> bytes:
    """The answer to a call of `method`, signed. `version` is that of messages, if it is not what
    was agreed for the present call."""
    sealed = seal(result, is_long(result), reply_version() if version is None else version)
    return _serving(credentials, method).sign(method + "<", sealed)


def _serving(credentials: Credentials, method: str) -> Credentials:
    return credentials.introductory if method in INTRODUCTORY else credentials


def signed_methods(cls: T) -> T:
    """Wrap each public method that a class inherits, so that calls are verified and answers signed.
    Methods that the class itself defines do so themselves. Instances need `_credentials`."""
    for name, method in inspect.getmembers(cls, inspect.isfunction):
        if not name.startswith("_") and name not in UNGUARDED and name not in cls.__dict__:
            setattr(cls, name, _door(cls, name, method))
    # Citizens that a coordinator of release 0.2.0 launches get its wrappers, which look for this.
    cls._authority = property(lambda self: self._credentials)  # type: ignore[attr-defined]
    return cls


def _door(cls: Any, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    """The wrapper of a method that `cls` inherits. Ray sends it to each process that looks up the
    actor, also to those of earlier releases, which lack newer methods. So it does not refer to the
    method, but finds it by name."""
    door: Callable[..., Any]
    if inspect.iscoroutinefunction(method):

        async def door(self: Any, signed: object = None, *_: object) -> bytes:
            arguments = unpack(self._credentials, name, signed)
            result = await getattr(super(cls, self), name)(*arguments)
            return pack_answer(self._credentials, name, result)
    else:

        def door(self: Any, signed: object = None, *_: object) -> bytes:
            arguments = unpack(self._credentials, name, signed)
            result = getattr(super(cls, self), name)(*arguments)
            return pack_answer(self._credentials, name, result)

    door.__dict__.update(method.__dict__)  # Ray keeps the options of a method there
    door.__name__ = door.__qualname__ = name
    door.__doc__ = method.__doc__
    return door


class PendingCall:
    """A call in progress, which can be awaited or waited for. Raises `NotAdmitted` if the call was
    refused, or the answer is not signed by the island."""

    __slots__ = ("_handle", "_method", "reference")

    def __init__(self, reference: Any, handle: Peer, method: str) -> None:
        self.reference = reference
        self._handle = handle
        self._method = method

    def __await__(self) -> Generator[Any, None, Any]:
        return self.read((yield from call_ray(self._await)))

    def _await(self) -> Any:
        return ray_client.cancellable(self.reference).__await__()

    def get(self, timeout: float | None = None) -> Any:
        """As `wait`, but by `ray.get`: while a worker waits there, others can use its CPUs."""
        try:
            return self.read(call_ray(ray.get, self.reference, timeout=timeout))
        except RayError as error:
            raise translate_error(error) from None

    def wait(self, timeout_s: float | None = None) -> Any:
        """See `client.interfaces.RemoteCall`. The thread does not wait inside Ray, so the program
        can end meanwhile: see `disconnect`."""
        try:
            return ray_shutdown.wait(self.future(), timeout_s)
        except TimeoutError as error:
            raise error if isinstance(error, TimedOut) else NoAnswer("no answer") from None

    def future(self) -> Future[Any]:
        """See `client.interfaces.RemoteCall`."""
        made: Future[Any] = Future()

        def back(done: Future[Any]) -> None:
            error = done.exception()
            if error is None:
                try:
                    result = self.read(done.result())
                except Exception as refused:  # noqa: BLE001 - the caller must get it
                    error = refused
            with contextlib.suppress(InvalidStateError):  # it was cancelled
                if error is None:
                    made.set_result(result)
                else:
                    made.set_exception(translate_error(error))

        call_ray(self.reference.future).add_done_callback(back)
        return made

    def read(self, signed: object) -> Any:
        """The result in an answer. Raises `NotAdmitted`."""
        handle, method = self._handle, self._method
        sealed = _serving(handle.credentials, method).verify(method + "<", signed)
        result = unseal(sealed)
        handle.version = max(handle.version, version_of(sealed))
        return result


def translate_error(error: E) -> E | Exception:
    """Ray's error as a client knows it, see `client.interfaces`. Other errors stay as they are."""
    if isinstance(error, RayTaskError):
        cause = error.cause
        return cause if isinstance(cause, PaxosError) else CallFailed(str(error))
    if isinstance(error, ActorDiedError):
        return ProcessEnded(str(error))
    if isinstance(error, RayActorError):
        return ProcessLost(str(error))
    if isinstance(error, GetTimeoutError):
        return NoAnswer("no answer")
    return CallFailed(str(error)) if isinstance(error, RayError) else error


class Peer:
    """A handle of an actor with signed methods: `handle.method.remote(…)` returns a
    `PendingCall`."""

    def __init__(self, actor: Any, credentials: Credentials) -> None:
        self.actor = actor
        self.credentials = credentials
        self.version = BASELINE_VERSION
        """The highest version of messages that both sides know, as far as this side knows."""
        self.line: Line | None = None
        """If this is set, `submit` uses it for the methods that it has."""
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop does not keep them alive

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            return getattr(self.actor, name)
        remote = getattr(self.actor, name).remote
        method = SimpleNamespace(remote=partial(self._call, name, remote), unsigned=remote)
        setattr(self, name, method)  # kept: Ray makes a new object for each access
        return method

    def _call(self, method: str, remote: Callable[..., Any], *arguments: Any) -> PendingCall:
        """Call a method. Raises `RayNotInitialised`."""
        signed = pack(self.credentials, method, arguments, self.version)
        return PendingCall(call_ray(remote, signed), self, method)

    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """See `client.interfaces.RemoteProcess`."""

        def answered(result: Any, error: Exception | None) -> None:
            done(result, None if error is None else translate_error(error))

        self.submit(method, arguments, answered)

    def submit(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        """Call a method in an event loop: by the line, if there is one, otherwise by Ray. `done`
        later gets the result, or the error, as Ray has raised it."""
        line = self.line
        if line is not None and method in line.methods:
            call_by(line, self.credentials, method, arguments, done)
            return
        task = asyncio.get_running_loop().create_task(
            forward_outcome(self._by_ray(method, arguments), done)
        )
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _by_ray(self, method: str, arguments: tuple[Any, ...]) -> Any:
        if method != "receive":
            return await getattr(self, method).remote(*arguments)
        # One citizen's request goes to another as it is.
        signed = self.credentials.sign("receive>", *arguments)
        reply = await call_ray(self.receive.unsigned, signed)
        return None if reply is None else bytes(self.credentials.verify("receive<", reply))


async def forward_outcome(reference: Awaitable[Any], done: Done) -> None:
    """Wait for the result of a call, and give it to `done`, or else the error."""
    try:
        result = await reference
    except Exception as error:  # noqa: BLE001 - the caller must get it
        done(None, error)
    else:
        done(result, None)


def refusal(error: object) -> NotAdmitted | None:
    """The refusal in an error of Ray's; None if the call failed for another reason."""
    cause = error.cause if isinstance(error, RayTaskError) else error
    return cause if isinstance(cause, NotAdmitted) else None


keep_names(__name__)
