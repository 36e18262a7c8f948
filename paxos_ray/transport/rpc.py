"""How calls of an island's actors travel by Ray. Each call and each answer is sealed, and signed if
the island has a secret. Nothing is read before its signature is verified.

`signed_methods` wraps all public methods of an actor's class, so that none is forgotten. Callers
use a `peer.Peer`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, TypeVar

from ray.exceptions import ActorDiedError, GetTimeoutError, RayActorError, RayError, RayTaskError

from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.released_names import keep_names
from paxos_ray.transport.ray_internals import copy_method_options
from paxos_ray.wire.codec import (
    is_long,
    reply_version,
    seal,
    seal_call,
    set_reply_version,
    unseal,
    version_of,
)
from paxos_ray.wire.errors import InvalidArgument, NotAdmitted, PaxosError
from paxos_ray.wire.fields import BASELINE_VERSION
from paxos_ray.wire.signing import Credentials

INTRODUCTORY = frozenset({"greet", "testify"})
"""Methods for callers that do not know the island's cluster id yet."""

UNGUARDED = frozenset({"probe"})
"""Methods that need no signature: they change nothing and reveal nothing."""

T = TypeVar("T", bound=type)
E = TypeVar("E", bound=BaseException)


def pack(
    credentials: Credentials,
    method: str,
    arguments: tuple[Any, ...],
    version: int = BASELINE_VERSION,
) -> bytes:
    """A call of `method`, signed, in that version of messages."""
    return credentials_for(credentials, method).sign(method + ">", seal_call(arguments, version))


def unpack(credentials: Credentials, method: str, signed: object) -> tuple[Any, ...]:
    """The arguments of a call, which is to be answered in the highest version of messages that both
    sides know. Raises `NotAdmitted`, `InvalidArgument`."""
    sealed = credentials_for(credentials, method).verify(method + ">", signed)
    arguments = unseal(sealed)
    if not isinstance(arguments, tuple):
        raise InvalidArgument(f"malformed call of {method}")
    set_reply_version(version_of(sealed))
    return arguments


def pack_answer(
    credentials: Credentials, method: str, result: Any, version: int | None = None
) -> bytes:
    """The answer to a call of `method`, signed. `version` is the version of messages; by default,
    the one that was agreed for the present call."""
    sealed = seal(result, is_long(result), reply_version() if version is None else version)
    return credentials_for(credentials, method).sign(method + "<", sealed)


def credentials_for(credentials: Credentials, method: str) -> Credentials:
    """The credentials that sign the calls and answers of `method`."""
    return credentials.introductory if method in INTRODUCTORY else credentials


def signed_methods(cls: T) -> T:
    """Wrap each public method that a class inherits, so that calls are verified and answers signed.
    Methods that the class itself defines do so themselves. Instances need `_credentials`."""
    for name, method in inspect.getmembers(cls, inspect.isfunction):
        if not name.startswith("_") and name not in UNGUARDED and name not in cls.__dict__:
            setattr(cls, name, _signed(cls, name, method))
    # Citizens that a coordinator of release 0.2.0 launches get its wrappers, which look for this.
    cls._authority = property(lambda self: self._credentials)  # type: ignore[attr-defined]
    return cls


def _signed(cls: Any, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
    """The wrapper of a method that `cls` inherits. Ray sends it to each process that looks up the
    actor, also to those of earlier releases, which lack newer methods. So it does not refer to the
    method, but finds it by name."""
    wrapper: Callable[..., Any]
    if inspect.iscoroutinefunction(method):

        async def wrapper(self: Any, signed: object = None, *_: object) -> bytes:
            arguments = unpack(self._credentials, name, signed)
            result = await getattr(super(cls, self), name)(*arguments)
            return pack_answer(self._credentials, name, result)
    else:

        def wrapper(self: Any, signed: object = None, *_: object) -> bytes:
            arguments = unpack(self._credentials, name, signed)
            result = getattr(super(cls, self), name)(*arguments)
            return pack_answer(self._credentials, name, result)

    copy_method_options(method, wrapper)
    wrapper.__name__ = wrapper.__qualname__ = name
    wrapper.__doc__ = method.__doc__
    return wrapper


def translate_error(error: E) -> E | Exception:
    """Translate an error of Ray into one of `client.interfaces`. Other errors stay as they are."""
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


def refusal(error: object) -> NotAdmitted | None:
    """The refusal in an error of Ray's; None if the call failed for another reason."""
    cause = error.cause if isinstance(error, RayTaskError) else error
    return cause if isinstance(cause, NotAdmitted) else None


keep_names(__name__)
