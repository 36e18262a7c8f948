"""Resolves ObjectRef arguments to their values, as Ray does for its own calls.

As in Ray, an ObjectRef nested inside another value is not resolved. See `refuse_object_ref`.
"""

import asyncio
import concurrent.futures
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayTaskError

from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.released_names import keep_names
from paxos_ray.transport import ray_client
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import RAY_CLIENT_MARK
from paxos_ray.wire.errors import RayNotInitialised, TimedOut

advice = "pass its value, `ray.get(reference)`, or the reference itself as an argument"

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""Positional and keyword arguments."""


def among(args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Return whether any of the arguments is an ObjectRef."""
    for argument in args:
        if isinstance(argument, ray.ObjectRef):
            return True
    return bool(kwargs) and any(isinstance(argument, ray.ObjectRef) for argument in kwargs.values())


def resolved(
    args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
) -> Arguments:
    """Return the arguments with ObjectRefs replaced by their values.

    Waits up to `limit_s` seconds for the values, or only briefly in a thread that runs an event
    loop. Raises `TimedOut`, `RayNotInitialised` or `ArgumentFailed`.
    """
    references = _references(args, kwargs)
    try:
        if in_event_loop():
            values = _values_now(references)
        else:
            values = call_ray(ray.get, references, timeout=limit_s)
    except Exception as error:  # noqa: BLE001 - the task may raise anything
        raise _translate_error(error, limit_s) from None
    return _with_values(args, kwargs, values)


async def resolved_async(
    args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None = None
) -> Arguments:
    """Async version of `resolved`."""
    references = _references(args, kwargs)
    try:
        async with asyncio.timeout(None if _are_local(references) else limit_s):
            values = await asyncio.gather(*map(ray_client.cancellable, references))
    except Exception as error:  # noqa: BLE001 - the task may raise anything
        raise _translate_error(error, limit_s) from None
    return _with_values(args, kwargs, values)


def check_shareable(what: str, packed: bytes) -> None:
    """Raise `InvalidArguments` if pickled arguments have Ray Client references.

    `what` names the call.
    """
    if ray_client.is_connected() and RAY_CLIENT_MARK in packed:
        raise InvalidArguments(
            f"{what} received a Ray Client ObjectRef or actor handle inside its arguments, which "
            "only this process can use: pass the value, or the name of the actor"
        )


def place(args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
    """Return the location of the shallowest ObjectRef, such as `args[0]['frame']`, or None."""
    found: deque[tuple[str, Any]] = deque((("args", args), ("kwargs", kwargs)))
    seen: dict[int, Any] = {}  # keyed by `id()`; keeps the values alive so IDs are not reused
    while found:
        place, value = found.popleft()
        if isinstance(value, ray.ObjectRef):
            return place
        if id(value) not in seen:
            seen[id(value)] = value
            found.extend((f"{place}{label}", part) for label, part in _parts(value))
    return None


def _parts(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the values contained in `value`, each with the expression that accesses it."""
    if isinstance(value, (str, bytes, bytearray, int, float, type, type(None))):
        return
    if isinstance(value, dict):
        for key, part in value.items():
            yield f"[{key!r}]", part
            yield f".keys()[{key!r}]", key
    elif isinstance(value, (list, tuple, deque)):
        yield from ((f"[{number}]", part) for number, part in enumerate(value))
    elif isinstance(value, (set, frozenset)):
        yield from ((f"{{{part!r}}}", part) for part in value)
    for name in _attributes(value):
        part = getattr(value, name, None)
        if part is not None:
            yield f".{name}", part


def _attributes(value: Any) -> Iterator[str]:
    yield from getattr(value, "__dict__", ())
    for cls in type(value).__mro__:
        slots = vars(cls).get("__slots__", ())
        yield from (slots,) if isinstance(slots, str) else slots


def _references(args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[Any]:
    return [
        argument for argument in (*args, *kwargs.values()) if isinstance(argument, ray.ObjectRef)
    ]


def _with_values(args: tuple[Any, ...], kwargs: dict[str, Any], values: Sequence[Any]) -> Arguments:
    """Return the arguments with ObjectRefs replaced by `values`, in order."""
    remaining = iter(values)

    def value_of(argument: Any) -> Any:
        return next(remaining) if isinstance(argument, ray.ObjectRef) else argument

    positional = tuple([value_of(argument) for argument in args])
    return positional, {name: value_of(argument) for name, argument in kwargs.items()}


def _are_local(references: list[Any]) -> bool:
    """Return whether all of the referenced values are on this node.

    Ray loads a value in another thread, which can outlast a short timeout, so a timeout does not
    prove that a value is missing.
    """
    if ray_client.is_connected():  # Ray Client would have to query the cluster and fetch the values
        return False
    distinct = list(set(references))
    _, missing = call_ray(ray.wait, distinct, num_returns=len(distinct), timeout=0)
    return not missing


def _values_now(references: list[Any]) -> list[Any]:
    futures = [call_ray(reference.future) for reference in references]
    missing = concurrent.futures.wait(futures, timeout=MAX_LOOP_BLOCK_S).not_done
    if missing and not _are_local(references):
        raise TimedOut(
            "an argument is an ObjectRef whose value is not ready yet; the call was not made. In "
            "a coroutine, `await method.submit(…)` waits for it"
        )
    return [future.result() for future in futures]


def _translate_error(error: Exception, limit_s: float | None) -> Exception:
    """Return the exception to raise when waiting for the values fails with `error`."""
    if isinstance(error, RayTaskError):
        return ArgumentFailed(error)
    if type(error) in (GetTimeoutError, TimeoutError):
        return TimedOut(
            f"an argument is an ObjectRef whose value did not arrive within {limit_s:g} s; the "
            "call was not made"
        )
    return error if isinstance(error, (TimedOut, RayNotInitialised)) else ArgumentFailed(error)


class NestedObjectRef(UserWarning):
    """A warning that is no longer issued. Stored code may refer to it by name."""


keep_names(__name__)
